# bonfire, and Python for your own programs. scripts/image.sh builds it.
FROM python:3.13-slim-trixie
ARG WHEEL
RUN --mount=type=bind,target=/dist pip install --no-cache-dir "/dist/$WHEEL"
CMD ["bonfire", "--help"]
