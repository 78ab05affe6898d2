// @ts-check
// Selects the files of a folder's page, and downloads or deletes them together.

import { ask, bucket, call, find, sentenceOf } from "./files.js";

/** Pause between downloads, in milliseconds. Chromium drops those beyond ten a second. */
const DOWNLOAD_PAUSE_MS = 200;

const bar = find("#selection", HTMLElement);
const status = find("#selection-status", HTMLElement);
const problem = find("#selection-problem", HTMLElement);
const all = document.querySelector("#select-all");
let isBusy = false;

function boxes() {
  return [...document.querySelectorAll("td.pick input")].filter((box) => box instanceof HTMLInputElement);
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
    all.checked = count > 0 && count === boxes().length;
    all.indeterminate = count > 0 && !all.checked;
  }
}

/**
 * Works on one file after the other, and stops at the first failure. Returns the number of successes.
 * @param {HTMLInputElement[]} chosen
 * @param {(box: HTMLInputElement) => Promise<void>} work
 */
async function each(chosen, work) {
  let done = 0;
  isBusy = problem.hidden = true;
  for (const box of chosen) {
    status.textContent = `${done} / ${chosen.length}`;
    try {
      await work(box);
      done += 1;
    } catch (error) {
      problem.textContent = `${keyOf(box)}: ${sentenceOf(error)}`;
      problem.hidden = false;
      break;
    }
  }
  isBusy = false;
  show();
  return done;
}

/**
 * Starts a download in a frame of its own: a second navigation of the page would cancel the first.
 * @param {HTMLInputElement} box
 */
async function download(box) {
  const key = keyOf(box);
  // A refusal by the gateway would stay unseen in the frame.
  await call("object", { key });
  const frame = document.createElement("iframe");
  frame.hidden = true;
  frame.sandbox.add("allow-downloads");
  frame.src = (await call("sign_link", { key, method: "GET" })).url;
  document.body.append(frame);
  await new Promise((resolve) => setTimeout(resolve, DOWNLOAD_PAUSE_MS));
}

async function deleteSelected() {
  const chosen = selected();
  const dialog = find("#deletion", HTMLDialogElement);
  const names = chosen.map((box) => Object.assign(document.createElement("li"), { textContent: keyOf(box) }));
  find("ul", HTMLElement, dialog).replaceChildren(...names);
  if (!(await ask(dialog, (name) => name === bucket))) return;
  const done = await each(chosen, async (box) => {
    await call("delete_object", { key: keyOf(box), confirm: bucket });
    box.closest("tr")?.remove();
  });
  status.textContent = `${bar.dataset.deleted} ${done} / ${chosen.length}`;
}

if (boxes().length > 0) {
  for (const hidden of [bar, ...document.querySelectorAll(".pick")]) hidden.removeAttribute("hidden");
  find(".listing table", HTMLElement).addEventListener("change", ({ target }) => {
    if (target === all && all instanceof HTMLInputElement) for (const box of boxes()) box.checked = all.checked;
    show();
  });
  find("#download-selected", HTMLElement).addEventListener("click", () => isBusy || each(selected(), download));
  find("#delete-selected", HTMLElement).addEventListener("click", () => isBusy || deleteSelected());
  show();
}
