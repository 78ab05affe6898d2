// @ts-check
// Uploads dropped or chosen files and folders through the console: large ones in parts, with progress, cancel and retry.

import { Failure, UNAVAILABLE, call, find, pathOf, sentenceOf } from "./files.js";

/** Files that are sent at a time, and parts of each. A browser opens six connections to a host. */
const FILES_AT_ONCE_MAX = 3;
const PARTS_AT_ONCE_MAX = 2;
/** Files in the list. */
const FILES_MAX = 10_000;
/** For how long a request without an answer is repeated, and the pauses, in milliseconds. */
const RETRY_MS_MAX = 120_000;
const PAUSE_MS_MIN = 250;
const PAUSE_MS_MAX = 4_000;
/** How often the totals are drawn, in milliseconds. */
const DRAW_EVERY_MS = 200;
const NOT_FOUND = 404;
const EXISTS = 412;
/** The entry of the tab's storage that carries the result across the reload of the folder. */
const RESULT = "upload-result";

const area = find("#uploads", HTMLElement);
const words = area.dataset;
const status = find("#upload-status", HTMLElement);
const list = find("#upload-list", HTMLElement);
const prefix = decodeURIComponent(words.prefix ?? "");
const partBytes = Number(words.partBytes);

/** @typedef {"waiting" | "sending" | "failed" | "cancelling" | "cancelled" | "stored"} State */
/** @typedef {{file: File, path: string}} Chosen */

/** @type {Upload[]} */
const uploads = [];
let drawing = 0;

/** One file, and its row in the list. */
class Upload {
  /** @type {State} */
  state = "waiting";
  /** The status of its last failure. */
  failure = 0;
  replaces = false;
  /** Lets the gateway recognise the retry of a write that has succeeded. */
  invocation = crypto.randomUUID();
  /** The id of its multipart upload, while that is open. */
  id = "";
  /** @type {string[]} The ETags of the parts that the gateway has. A retry sends only the others. */
  etags = [];
  /** @type {number[]} The bytes that were sent of each part. */
  sent = [];
  /** Whether a request that makes the object has ended without an answer. */
  isUncertain = false;
  stopper = new AbortController();

  /** @param {Chosen} chosen */
  constructor({ file, path }) {
    this.file = file;
    this.key = prefix + path;
    this.row = find("li", HTMLElement, document.importNode(find("#upload-row", HTMLTemplateElement).content, true));
    find(".name", HTMLElement, this.row).textContent = path;
    find("progress", HTMLElement, this.row).ariaLabel = path;
    for (const button of this.row.querySelectorAll("button")) button.ariaLabel = `${button.textContent} ${path}`;
    onPress(find(".retry", HTMLElement, this.row), () => this.retry(this.replaces));
    onPress(find(".replace", HTMLElement, this.row), () => this.retry(true));
    onPress(find(".cancel", HTMLElement, this.row), () => this.cancel());
    list.append(this.row);
    this.set("waiting");
  }

  get sentBytes() {
    return this.state === "stored" ? this.file.size : this.sent.reduce((sum, bytes) => sum + bytes, 0);
  }

  get isActive() {
    return ["waiting", "sending", "cancelling"].includes(this.state);
  }

  get canCancel() {
    return ["waiting", "sending", "failed"].includes(this.state);
  }

  get canReplace() {
    return this.state === "failed" && this.failure === EXISTS;
  }

  get canRetry() {
    return this.state === "failed" && this.failure !== EXISTS;
  }

  /**
   * @param {State} state
   * @param {string} [note]
   */
  set(state, note = words[state]) {
    this.row.dataset.state = this.state = state;
    find(".note", HTMLElement, this.row).textContent = note ?? "";
    find(".retry", HTMLElement, this.row).hidden = !this.canRetry;
    find(".replace", HTMLElement, this.row).hidden = !this.canReplace;
    find(".cancel", HTMLElement, this.row).hidden = !this.canCancel;
    find("progress", HTMLElement, this.row).hidden = !["sending", "waiting"].includes(state);
    drawSoon();
  }

  /** @param {boolean} replaces */
  retry(replaces) {
    this.replaces = replaces;
    this.set("waiting");
  }

  cancel() {
    const isSending = this.state === "sending";
    this.set("cancelling");
    // `run` aborts once its requests have ended: one of them may still bring the upload's id.
    if (isSending) this.stopper.abort();
    else this.abort();
  }

  /** Frees the parts that the gateway has. */
  async abort() {
    let note = this.isUncertain ? words.uncertain : words.cancelled;
    try {
      if (this.id) await persist(() => call("abort_upload", { key: this.key, upload: this.id }));
    } catch (error) {
      if (!(error instanceof Failure && error.status === NOT_FOUND)) note = words.partsLeft;
    }
    this.id = "";
    this.set("cancelled", note);
  }

  /**
   * Calls an operation for this file until it gets an answer.
   * @param {string} operation
   * @param {Record<string, string>} parameters
   * @param {import("./files.js").Sending} [sending]
   */
  async step(operation, parameters, sending) {
    const note = (/** @type {string | undefined} */ text) => this.state === "sending" && this.set("sending", text);
    const answer = await persist(() => {
      this.stopper.signal.throwIfAborted();
      return call(operation, { key: this.key, ...parameters }, sending).catch(async (error) => {
        if (error.status === UNAVAILABLE) {
          this.isUncertain ||= "invocation" in parameters && this.sentBytes === this.file.size;
          // A browser reports a file that was changed or removed like a failure of the network.
          if (sending?.body instanceof Blob) await sending.body.arrayBuffer().catch(() => Promise.reject(new Error(words.changed)));
          note(words.reconnecting);
        }
        throw error;
      });
    });
    note(words.sending);
    return answer;
  }

  /**
   * Returns how a part is sent.
   * @param {number} index
   * @returns {import("./files.js").Sending}
   */
  part(index) {
    const onProgress = (/** @type {number} */ bytes) => {
      this.sent[index] = bytes;
      find("progress", HTMLProgressElement, this.row).value = this.sentBytes / (this.file.size || 1);
      drawSoon();
    };
    return { body: this.file.slice(index * partBytes, (index + 1) * partBytes), signal: this.stopper.signal, onProgress };
  }

  async send() {
    const { type, size } = this.file;
    const [replace, count] = [String(this.replaces), Math.ceil(size / partBytes)];
    if (count > Number(words.partsMax)) throw new Error(words.tooLarge);
    if (count <= 1) {
      await this.step("put_object", { type, replace, invocation: this.invocation }, this.part(0));
      return;
    }
    if (!this.id) {
      [this.etags, this.sent] = [[], []];
      this.id = (await this.step("begin_upload", { type, replace })).upload;
    }
    const missing = [...Array(count).keys()].filter((index) => !this.etags[index]);
    const lane = async () => {
      for (let index = missing.shift(); index !== undefined; index = missing.shift()) {
        this.etags[index] = (await this.step("put_part", { upload: this.id, part: `${index + 1}` }, this.part(index))).etag;
      }
    };
    const stop = (/** @type {unknown} */ error) => {
      missing.length = 0;
      throw error;
    };
    const lanes = await Promise.allSettled(Array.from({ length: PARTS_AT_ONCE_MAX }, () => lane().catch(stop)));
    for (const ended of lanes) if (ended.status === "rejected") throw ended.reason;
    await this.step("complete_upload", { upload: this.id, replace, invocation: this.invocation }, { body: this.etags.join("\n") });
    this.id = "";
  }

  async run() {
    this.stopper = new AbortController();
    this.set("sending");
    try {
      await this.send();
      this.set("stored");
      list.append(this.row);
    } catch (error) {
      this.failure = error instanceof Failure ? error.status : 0;
      if (this.failure === NOT_FOUND) this.id = "";
      if (this.stopper.signal.aborted) await this.abort();
      else this.set("failed", sentenceOf(error));
    }
    advance();
  }
}

/**
 * Repeats a request that gets no answer, as while a gateway restarts.
 * @template T
 * @param {() => Promise<T>} request
 * @returns {Promise<T>}
 */
async function persist(request) {
  let end = Infinity;
  for (let pause = PAUSE_MS_MIN; ; pause = Math.min(2 * pause, PAUSE_MS_MAX)) {
    try {
      return await request();
    } catch (error) {
      end = Math.min(end, performance.now() + RETRY_MS_MAX);
      if (!(error instanceof Failure && error.status === UNAVAILABLE) || performance.now() > end) throw error;
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

/** Starts as many waiting files as may be sent. */
function advance() {
  const free = FILES_AT_ONCE_MAX - uploads.filter((it) => it.state === "sending").length;
  for (const upload of uploads.filter((it) => it.state === "waiting").slice(0, free)) upload.run();
}

/**
 * Handles a button that hides itself, and keeps the keyboard's focus nearby.
 * @param {HTMLElement} button
 * @param {() => void} act
 */
function onPress(button, act) {
  button.addEventListener("click", () => {
    act();
    list.focus();
    advance();
  });
}

function drawSoon() {
  drawing ||= setTimeout(draw, DRAW_EVERY_MS);
}

function draw() {
  drawing = 0;
  const count = (/** @type {State} */ state) => uploads.filter((it) => it.state === state).length;
  const [stored, failed, isActive] = [count("stored"), count("failed"), uploads.some((it) => it.isActive)];
  const text = `${words.total} ${stored} / ${uploads.length}.${failed > 0 ? ` ${words.failed} ${failed}.` : ""}`;
  // A screen reader speaks each change.
  if (status.textContent !== text) status.textContent = text;
  const wanted = uploads.filter((it) => it.state !== "cancelled");
  const bytes = wanted.reduce((sum, it) => sum + it.file.size, 0);
  const sent = wanted.reduce((sum, it) => sum + (it.state === "failed" ? 0 : it.sentBytes), 0);
  find("#upload-progress", HTMLProgressElement).value = sent / (bytes || 1);
  find("#retry-all", HTMLElement).hidden = !uploads.some((it) => it.canRetry);
  find("#replace-all", HTMLElement).hidden = !uploads.some((it) => it.canReplace);
  find("#cancel-all", HTMLElement).hidden = !uploads.some((it) => it.canCancel);
  find("#show-stored", HTMLElement).hidden = isActive || stored === 0;
  find("#upload-queue", HTMLElement).hidden = false;
  if (stored === uploads.length) {
    sessionStorage.setItem(RESULT, text);
    location.reload();
  }
}

/** @param {Chosen[]} chosen */
function add(chosen) {
  if (uploads.length + chosen.length > FILES_MAX) {
    status.textContent = words.tooMany ?? "";
    return;
  }
  uploads.push(...chosen.map((it) => new Upload(it)));
  advance();
}

/**
 * Collects the files of what was dropped, until there are too many.
 * @param {FileSystemEntry} entry
 * @param {Chosen[]} found
 */
async function walk(entry, found) {
  if (entry.isFile) {
    /** @type {File} */
    const file = await new Promise((resolve, reject) => /** @type {FileSystemFileEntry} */ (entry).file(resolve, reject));
    found.push({ file, path: entry.fullPath.slice(1) });
    return;
  }
  const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader();
  // A reader gives a folder's entries in batches, and then an empty one.
  while (found.length <= FILES_MAX) {
    /** @type {FileSystemEntry[]} */
    const batch = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (batch.length === 0) return;
    for (const inner of batch) await walk(inner, found);
  }
}

/** @param {DataTransfer} dropped */
async function addDropped(dropped) {
  // The items are gone once the event's handler has returned.
  const items = [...dropped.items].map((item) => ({ entry: item.webkitGetAsEntry(), file: item.getAsFile() }));
  /** @type {Chosen[]} */
  const found = [];
  try {
    for (const { entry, file } of items) {
      if (entry?.isDirectory) await walk(entry, found);
      else if (file) found.push({ file, path: file.name });
    }
    add(found);
  } catch {
    status.textContent = words.unreadable ?? "";
  }
}

for (const kind of ["files", "folder"]) {
  const input = find(`#chosen-${kind}`, HTMLInputElement);
  find(`#choose-${kind}`, HTMLElement).addEventListener("click", () => input.click());
  input.addEventListener("change", () => {
    add([...(input.files ?? [])].map((file) => ({ file, path: file.webkitRelativePath || file.name })));
    input.value = "";
  });
}
// The whole page takes a drop: beside the area, the browser would leave the page to show the file.
for (const name of /** @type {const} */ (["dragover", "dragleave", "drop"])) {
  document.addEventListener(name, (event) => {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    area.classList.toggle("is-dragging", name === "dragover");
    if (name === "drop") addDropped(event.dataTransfer);
  });
}
onPress(find("#retry-all", HTMLElement), () => {
  for (const upload of uploads) if (upload.canRetry) upload.retry(upload.replaces);
});
onPress(find("#replace-all", HTMLElement), () => {
  for (const upload of uploads) if (upload.canReplace) upload.retry(true);
});
onPress(find("#cancel-all", HTMLElement), () => {
  for (const upload of uploads) if (upload.canCancel) upload.cancel();
});
find("#show-stored", HTMLElement).addEventListener("click", () => location.reload());
addEventListener("beforeunload", (event) => {
  if (uploads.some((it) => it.isActive)) event.preventDefault();
});
// No other page can go on with an open upload, and its parts take room.
addEventListener("pagehide", () => {
  for (const { key, id } of uploads) {
    if (id) fetch(pathOf("abort_upload", { key, upload: id }), { method: "POST", keepalive: true }).catch(() => null);
  }
});
find("#without-script", HTMLElement).remove();
area.hidden = false;
status.textContent = sessionStorage.getItem(RESULT);
sessionStorage.removeItem(RESULT);
