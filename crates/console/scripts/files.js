// @ts-check
// What the scripts of a folder's page share: requests to the console, the words for their failures, and dialogs.

/**
 * Returns an element that the template has.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} kind
 * @param {ParentNode} [within]
 * @returns {T}
 */
export function find(selector, kind, within = document) {
  const found = within.querySelector(selector);
  if (!(found instanceof kind)) throw new Error(`the page lacks ${selector}`);
  return found;
}

const folder = find("#folder", HTMLElement);
export const bucket = folder.dataset.bucket ?? "";

/** The statuses of a failure that a retry may end, and of one that a one-time code ends. */
export const UNAVAILABLE = 503;
const NEEDS_CODE = 428;
/** How long a request may take, in milliseconds. The console ends a connection after 300 s. */
const REQUEST_MS_MAX = 310_000;

/** A request that has failed. Its message is a sentence in the page's language. */
export class Failure extends Error {
  /**
   * @param {number} status
   * @param {string} [detail] The console's own words.
   */
  constructor(status, detail = "") {
    super(folder.dataset[`status${status}`] ?? `${folder.dataset.status400} ${detail}`);
    this.status = status;
  }
}

/**
 * @typedef {object} Sending
 * @property {Blob | string} [body]
 * @property {AbortSignal} [signal]
 * @property {(bytes: number) => void} [onProgress]
 */

/**
 * Returns the path of an operation in this bucket.
 * @param {string} operation
 * @param {Record<string, string>} parameters
 */
export function pathOf(operation, parameters) {
  return `/files/${operation}?${new URLSearchParams({ bucket, ...parameters })}`;
}

/**
 * Sends one request. Unlike fetch, XMLHttpRequest tells the progress of a body.
 * @param {string} path
 * @param {Sending} sending
 * @returns {Promise<Record<string, string>>}
 */
function send(path, { body, signal, onProgress }) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const request = new XMLHttpRequest();
    const abort = () => request.abort();
    request.open("POST", path);
    request.responseType = "json";
    request.timeout = REQUEST_MS_MAX;
    request.upload.addEventListener("progress", (event) => onProgress?.(event.loaded));
    request.addEventListener("loadend", () => {
      signal?.removeEventListener("abort", abort);
      const { status, response } = request;
      // A response that is missing, cut off or a proxy's says nothing about the outcome.
      if (!response) reject(new Failure(UNAVAILABLE));
      else if (status === 200) resolve(response);
      else reject(new Failure(status, response.message));
    });
    signal?.addEventListener("abort", abort);
    request.send(body);
  });
}

/**
 * Shows a dialog until its input is accepted or the person goes back. Returns whether it was accepted.
 * @param {HTMLDialogElement} dialog
 * @param {(text: string) => boolean | Promise<boolean>} accepts
 * @returns {Promise<boolean>}
 */
export function ask(dialog, accepts) {
  const input = find("input", HTMLInputElement, dialog);
  const problem = find(".problem", HTMLElement, dialog);
  input.value = dialog.returnValue = "";
  problem.hidden = true;
  find(".back", HTMLElement, dialog).onclick = () => dialog.close();
  dialog.onsubmit = async (event) => {
    event.preventDefault();
    problem.hidden = await accepts(input.value.trim());
    if (problem.hidden) dialog.close("accepted");
    else input.select();
  };
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => resolve(dialog.returnValue === "accepted");
  });
}

/**
 * Gives the console a one-time code. The form's success is a redirect.
 * @param {string} code
 */
async function prove(code) {
  const body = new URLSearchParams({ code });
  const response = await fetch("/do/prove", { method: "POST", body, redirect: "manual" }).catch(() => null);
  return response?.type === "opaqueredirect";
}

/**
 * The open question for a code, which all waiting requests share.
 * @type {Promise<boolean> | null}
 */
let proof = null;

/**
 * Calls an operation, and asks for a one-time code if the console wants one.
 * @param {string} operation
 * @param {Record<string, string>} parameters
 * @param {Sending} [sending]
 */
export async function call(operation, parameters, sending = {}) {
  const path = pathOf(operation, parameters);
  try {
    return await send(path, sending);
  } catch (error) {
    if (!(error instanceof Failure && error.status === NEEDS_CODE)) throw error;
    proof ??= ask(find("#proof", HTMLDialogElement), prove).finally(() => {
      proof = null;
    });
    if (!(await proof)) throw error;
    return send(path, sending);
  }
}

/**
 * Returns the sentence of what was thrown.
 * @param {unknown} error
 */
export function sentenceOf(error) {
  return error instanceof Error ? error.message : String(error);
}
