#!/usr/bin/env bash
# Makes a site of the manual. A dead link, or a page that docs/README.md does not list, fails the build.
#
#   scripts/site.sh        builds into target/site
#   scripts/site.sh serve  shows the site at http://127.0.0.1:8000, and follows changes
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# != 0 ] || set -- build --strict --site-dir "$(realpath -m "${CARGO_TARGET_DIR:-target}/site")"
NO_MKDOCS_2_WARNING=1 BONFIRE_PYTHON=scripts/site exec scripts/python.sh -m mkdocs "$@" --config-file scripts/site/mkdocs.yml
