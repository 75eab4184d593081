// Shows files that trials and runs have logged, safely. A file is { name, digest, bytes }.

import { fileAddress } from "./caller.js";
import { h } from "./dom.js";
import { byName, bytes } from "./format.js";
import { card, empty, firstOf, fold, quiet } from "./parts.js";

const TEXT_MAX = 2_000_000;
const IMAGES_SHOWN = 24;
const FILES_SHOWN = 100;

const isImage = (file) => /\.(png|jpe?g|gif|webp|svg|bmp)$/i.test(file.name);

function textView(file) {
  const draw = async (element) => {
    if (element.textContent !== "") return;
    element.textContent = "Loading…";
    element.textContent = (await (await fetch(fileAddress(file))).text()) || "The file is empty.";
  };
  return h("pre", { key: file.digest, tabindex: 0, draw });
}

function preview(file) {
  const isText = /(\.(txt|csv|json|ya?ml|md|log|py)|MLmodel)$/i.test(file.name) && file.bytes < TEXT_MAX;
  return [
    isImage(file) && h("img", { src: fileAddress(file), alt: file.name }),
    /\.html?$/i.test(file.name) && h("iframe", { sandbox: "", src: fileAddress(file), title: file.name }),
    isText && textView(file),
    h("p", {}, h("a", { href: fileAddress(file), download: file.name.split("/").at(-1) }, "Download")),
  ];
}

const sorted = (files) => files.toSorted((a, b) => byName(a.name, b.name));

/** Files that are only loaded when they are opened. `name` tells the lists of a page apart. */
export function fileList(name, files) {
  if (files.length === 0) return empty("No files have been logged.");
  const [shown, more] = firstOf(name, sorted(files), FILES_SHOWN);
  const entry = (file) => fold(`${name}/${file.name}`, [file.name, " ", quiet(bytes(file.bytes))], () => preview(file));
  return h("div", { class: "files" }, shown.map(entry), more);
}

/** The name that MLflow's `log_image` gives to an image with a key. Older clients write % and # for + and ~. */
const LOGGED_IMAGE = /^images\/(.+)[+%]step[+%](-?\d+)[+%]timestamp[+%]/;

/** The images with their captions, without the small copies that MLflow's client adds. */
function gallery(files) {
  const names = new Set(files.map((file) => file.name));
  const isCopy = ({ name }) => /[+%]compressed\.webp$/.test(name) && names.has(name.replace(/.compressed\.webp$/, ".png"));
  return sorted(files.filter((file) => isImage(file) && !isCopy(file))).map((file) => {
    const [, key, step] = LOGGED_IMAGE.exec(file.name) ?? [];
    return { ...file, caption: key?.replaceAll(/[~#]/g, "/") ?? file.name, step };
  });
}

/** The images as a gallery, and a list of the other files. */
export function fileCards(files) {
  const [images, others] = [gallery(files), files.filter((file) => !isImage(file))];
  const [shown, more] = firstOf("images", images, IMAGES_SHOWN);
  const image = (file) =>
    h(
      "a",
      { key: file.name, href: fileAddress(file), title: file.name },
      h("img", { loading: "lazy", src: fileAddress(file), alt: "" }),
      h("span", {}, file.caption),
      file.step && h("div", { class: "quiet" }, `step ${file.step}`),
    );
  return [
    images.length > 0 && card("Images", [h("div", { class: "gallery" }, shown.map(image)), more]),
    (others.length > 0 || images.length === 0) && card("Files", fileList("files", others)),
  ];
}
