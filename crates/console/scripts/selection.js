// @ts-check
// Selects the files and folders of a page, and downloads or deletes them together.

import { ask, bucket, call, find, sentenceOf } from "./files.js";

/** Pause between downloads, in milliseconds. Chromium drops those beyond ten a second. */
const DOWNLOAD_PAUSE_MS = 200;
/** Files that one deletion takes. */
const FILES_MAX = 10_000;

/** @typedef {{folders: string[], objects: {key: string}[], next: string | null}} Listing */

const bar = find("#selection", HTMLElement);
const status = find("#selection-status", HTMLElement);
const problem = find("#selection-problem", HTMLElement);
const all = document.querySelector("#select-all");
let isBusy = false;

function boxes() {
  return [...document.querySelectorAll("td.pick input")].filter((box) => box instanceof HTMLInputElement);
}

/** @param {HTMLInputElement} box */
function isFile(box) {
  return !("folder" in box.dataset);
}

function selected() {
  return boxes().filter((box) => box.checked);
}

/** @param {HTMLInputElement} box */
function keyOf(box) {
  return decodeURIComponent(box.value);
}

function show() {
  const count = selected().length;
  status.textContent = count > 0 ? `${bar.dataset.selected} ${count}` : "";
  for (const button of bar.querySelectorAll("button")) button.disabled = count === 0;
  if (all instanceof HTMLInputElement) {
    const files = selected().filter(isFile).length;
    all.checked = files > 0 && files === boxes().filter(isFile).length;
    all.indeterminate = files > 0 && !all.checked;
  }
}

/**
 * Does the work of a button unless other work runs, and shows its failure.
 * @param {() => Promise<void>} work
 */
async function run(work) {
  if (isBusy) return;
  isBusy = problem.hidden = true;
  try {
    await work();
  } catch (error) {
    problem.textContent = sentenceOf(error);
    problem.hidden = false;
  }
  isBusy = false;
}

/**
 * Waits for a request, and names its key in its failure.
 * @template T
 * @param {string} key
 * @param {Promise<T>} request
 */
function about(key, request) {
  return request.catch((error) => Promise.reject(new Error(`${key}: ${sentenceOf(error)}`)));
}

/**
 * Starts a download in a frame of its own: a second navigation of the page would cancel the first.
 * @param {string} key
 */
async function download(key) {
  // A refusal by the gateway would stay unseen in the frame.
  await call("object", { key });
  const frame = document.createElement("iframe");
  frame.hidden = true;
  frame.sandbox.add("allow-downloads");
  frame.src = (await call("sign_link", { key, method: "GET" })).url;
  document.body.append(frame);
  await new Promise((resolve) => setTimeout(resolve, DOWNLOAD_PAUSE_MS));
}

async function downloadSelected() {
  const chosen = selected();
  if (!chosen.every(isFile)) throw new Error(bar.dataset.onlyFiles);
  for (const [done, key] of chosen.map(keyOf).entries()) {
    status.textContent = `${done} / ${chosen.length}`;
    await about(key, download(key));
  }
  show();
}

/**
 * Lists the keys below a prefix, at all levels.
 * @param {string} prefix
 * @returns {AsyncGenerator<string>}
 */
async function* keysBelow(prefix) {
  let after = "";
  do {
    const page = /** @type {Listing} */ (/** @type {unknown} */ (await about(prefix, call("objects", { prefix, after }))));
    yield* page.objects.map((it) => it.key);
    for (const folder of page.folders) yield* keysBelow(folder);
    after = page.next ?? "";
  } while (after);
}

/** Returns the selected files and those in the selected folders, each with the box that selects it. */
async function selectedFiles() {
  const files = [];
  for (const box of selected()) {
    for await (const key of isFile(box) ? [keyOf(box)] : keysBelow(keyOf(box))) {
      if (files.length === FILES_MAX) throw new Error(bar.dataset.tooMany);
      files.push({ key, box });
      status.textContent = `${bar.dataset.found} ${files.length}`;
    }
  }
  return files;
}

/** Deletes only the keys that the dialog has listed, and stops at the first failure. */
async function deleteSelected() {
  const files = await selectedFiles().finally(show);
  const dialog = find("#deletion", HTMLDialogElement);
  const names = files.map(({ key }) => Object.assign(document.createElement("li"), { textContent: key }));
  find("ul", HTMLElement, dialog).replaceChildren(...names);
  find("#deletion-count", HTMLElement).textContent = `${bar.dataset.found} ${files.length}`;
  if (!(await ask(dialog, (name) => name === bucket))) return;
  for (const [index, { key, box }] of files.entries()) {
    await about(key, call("delete_object", { key, confirm: bucket }));
    if (files[index + 1]?.box !== box) {
      box.closest("tr")?.remove();
      show();
    }
    status.textContent = `${bar.dataset.deleted} ${index + 1} / ${files.length}`;
  }
}

if (boxes().length > 0) {
  for (const hidden of [bar, ...document.querySelectorAll(".pick")]) hidden.removeAttribute("hidden");
  find(".listing table", HTMLElement).addEventListener("change", ({ target }) => {
    if (target === all && all instanceof HTMLInputElement) for (const box of boxes().filter(isFile)) box.checked = all.checked;
    show();
  });
  find("#download-selected", HTMLElement).addEventListener("click", () => run(downloadSelected));
  find("#delete-selected", HTMLElement).addEventListener("click", () => run(deleteSelected));
  addEventListener("beforeunload", (event) => {
    if (isBusy) event.preventDefault();
  });
  show();
}
