// The output of a job's tasks, merged by time, with search and download.

import { isOpen, toast } from "./actions.js";
import { chunkText, isLost, path, stream } from "./api.js";
import { h, patch, render } from "./dom.js";
import { clock, count, jobLabel, join } from "./format.js";
import { route, setQuery } from "./route.js";
import { draw, keep } from "./store.js";
import { button, card, choice, note, toggle } from "./widgets.js";

/** Maximum number of tasks that are read at once, of lines shown, and of characters per line. */
const MAX_TASKS = 50;
const MAX_LINES = 2000;
const MAX_LINE_LENGTH = 4000;
/** Minimum interval between draws, in milliseconds. */
const DRAW_INTERVAL = 100;
/** Delay before a lost stream is read again, in milliseconds. */
const RETRY_DELAY = 2000;
/** Time after the last key until a search starts, in milliseconds. */
const SEARCH_DELAY = 300;
/** Maximum size of a download in characters, in which each line counts 64 more. */
const MAX_DOWNLOAD = 64 << 20;
/** Terminal escape sequences and control characters. */
const COMMANDS = /\x1b(\[[0-9;?]*[ -/]*[@-~]|[\]PX^_][^\x07\x1b]*(\x07|\x1b\\)?|.)|[\x00-\x08\x0b-\x1a\x7f]/g;

/** Returns a function that takes the items of a stream, and calls `grow` with a line and each further piece of its text. */
function splitter(grow) {
  // The decoder and the incomplete line of each output stream.
  const sources = new Map();
  return (item) => {
    const { index, epoch, written_at_ms: at } = item;
    const id = `${index} ${epoch} ${item.stream}`;
    if (!sources.has(id)) sources.set(id, { decoder: new TextDecoder() });
    const source = sources.get(id);
    for (const piece of chunkText(item, source.decoder).match(/[^\n]*\n|[^\n]+/g) ?? []) {
      grow(source.line ??= { index, at, stream: item.stream, text: "" }, piece.replace("\n", ""));
      if (piece.endsWith("\n")) source.line = undefined;
    }
    const problem = item.problem?.message ?? item.warning;
    if (problem) grow({ index, stream: "note", text: "" }, problem);
  };
}

class Log {
  element = patch(h("pre", { role: "log", tabindex: 0, "aria-label": "Output" }));
  reading = new AbortController();
  count = 0;

  /** `nameOf` returns the prefix of a task's lines. With `find`, only the lines that contain it are kept. */
  constructor(url, nameOf, find) {
    this.nameOf = nameOf;
    this.pattern = find && new RegExp(`(${find.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i");
    this.read(url);
    this.draw();
  }

  async read(url) {
    Object.assign(this, { lines: [], matches: 0, hasEnded: false, hasFailed: false });
    this.schedule();
    try {
      await stream(url, { signal: this.reading.signal }, splitter((line, piece) => this.grow(line, piece)));
    } catch (error) {
      if (isLost(error)) setTimeout(() => this.read(url), RETRY_DELAY);
      this.add({ stream: "note", text: isLost(error) ? "Connection lost. Reconnecting…" : join([error.message, error.remedy], "; ") });
      this.hasFailed = true;
    }
    this.hasEnded = true;
    this.schedule();
  }

  add(line) {
    this.count += 1;
    this.lines.push(Object.assign(line, { key: this.count, order: line.at ?? this.lines.at(-1)?.order ?? 0 }));
    if (this.lines.length > 2 * MAX_LINES) this.trim();
  }

  grow(line, piece) {
    line.text += piece;
    const isFound = !line.key && line.stream !== "note" && this.pattern && this.pattern.test(line.text.replace(COMMANDS, ""));
    if (isFound) this.matches += 1;
    if (isFound || (!line.key && (!this.pattern || line.stream === "note"))) this.add(line);
    line.text = line.text.slice(0, MAX_LINE_LENGTH);
    this.schedule();
  }

  /** The line that follows the output. */
  status() {
    if (this.hasFailed) return undefined;
    if (!this.pattern) return !this.lines.length && (this.hasEnded ? "No output." : "Waiting for output…");
    return this.hasEnded ? `${count(this.matches, "matching line")}${this.matches > MAX_LINES ? `; the last ${MAX_LINES} are shown` : ""}.` : "Searching…";
  }

  trim() {
    this.lines = this.lines.sort((a, b) => a.order - b.order).slice(-MAX_LINES);
  }

  schedule() {
    this.timer ??= setTimeout(() => this.draw(), DRAW_INTERVAL);
  }

  draw() {
    this.timer = undefined;
    this.trim();
    const { element } = this;
    const atEnd = element.scrollHeight - element.scrollTop - element.clientHeight < 40;
    const marked = (text) => (this.pattern ? text.split(this.pattern).map((part, at) => (at % 2 ? h("mark", {}, part) : part)) : text);
    const line = ({ key, index, at, stream: kind, text }) => h("div", { key, class: kind },
      at && h("time", { title: new Date(at).toLocaleString() }, `${clock(at)} `),
      index !== undefined && this.nameOf && h("b", { class: `source-${index % 4}` }, `${this.nameOf(index)} `),
      marked(text.replace(COMMANDS, "") || " "));
    render(element, [this.lines.map(line), this.status() && h("div", { class: "note" }, this.status())]);
    if (atEnd) element.scrollTop = element.scrollHeight;
  }

  close() {
    this.reading.abort();
  }
}

/** Saves the output as a file, merged by time. */
async function download(url, nameOf, name) {
  const [lines, reading] = [[], new AbortController()];
  let size = 0;
  toast("Reading the output…");
  try {
    await stream(url, { signal: reading.signal }, splitter((line, piece) => {
      if (line.order === undefined) lines.push(Object.assign(line, { order: line.at ?? lines.at(-1)?.order ?? 0 }));
      line.text += piece;
      size += piece.length;
      if (size + 64 * lines.length > MAX_DOWNLOAD) throw new Error("the output is too large; choose one task, or use “starling logs”");
    }));
  } catch (error) {
    reading.abort();
    return toast(`The download failed: ${error.message}`);
  }
  const text = ({ at, index, stream: kind, text: rest }) => `${join([at && new Date(at).toISOString(), nameOf(index), kind === "note" && "(starling)"], " ")} ${rest}\n`;
  const file = URL.createObjectURL(new Blob([lines.sort((a, b) => a.order - b.order).map(text).join("")], { type: "text/plain" }));
  patch(h("a", { href: file, download: `${name.replaceAll("/", "-")}.log` })).click();
  setTimeout(URL.revokeObjectURL, 60_000, file);
  return toast(`Saving ${count(lines.length, "line")}`);
}

let reloads = 0;
let searchTimer;

function searchField() {
  const { place, query } = route();
  const oninput = ({ target }) => {
    clearTimeout(searchTimer);
    searchTimer = setTimeout(() => route().place === place && setQuery({ find: target.value }, true), SEARCH_DELAY);
  };
  // The query follows the field with a delay, so it sets only the default value.
  return h("input", { type: "search", name: "find", placeholder: "Search the output", "aria-label": "Search the output", value: keep("find", () => ({ text: query.find ?? "" })).text, oninput });
}

/** The log card for one task of a job, or for all if `index` is empty. `canChoose` adds a menu of the tasks. */
export function logs(job, index, canChoose) {
  const { previous, timestamps, find } = route().query;
  // If there are too many tasks, those that have failed matter most.
  const hasFailed = (task) => task.state === "failed" || (task.attempts > 0 && !task.ended_at_ms);
  const first = () => [...job.tasks].sort((a, b) => hasFailed(b) - hasFailed(a)).slice(0, MAX_TASKS).map((task) => task.index);
  const nameOf = (at) => `${jobLabel(job)}.${at}`;
  const address = (tasks) => path`/v1/jobs/${job.id}/logs?timestamps=true&previous=${Boolean(previous)}&tasks=${tasks}`;
  const log = keep(`log ${job.id} ${job.count} ${index} ${previous} ${reloads} ${find ?? ""}`, () => {
    const tasks = index ? [index] : first();
    const tail = Math.ceil(MAX_LINES / Math.max(4, tasks.length));
    // A search reads all the output that the nodes have.
    return new Log(find ? address(index ?? "") : `${address(tasks)}&follow=${isOpen(job)}&tail=${tail}`, !index && nameOf, find);
  });
  const options = () => first().sort((a, b) => a - b).map((at) => [String(at), nameOf(at)]);
  return card(!canChoose && "Logs", [
    searchField(),
    canChoose && choice("task", "Task", [["", "All tasks"], ...options()]),
    toggle("previous", "Previous attempt"), toggle("timestamps", "Timestamps"),
    button("Reload", () => { reloads += 1; draw(); }),
    button(find ? "Download all" : "Download", () => download(address(index ?? ""), nameOf, index ? nameOf(index) : jobLabel(job))),
    !index && !find && job.tasks.length > MAX_TASKS && note(`Showing ${MAX_TASKS} of ${job.tasks.length} tasks, failed ones first.`),
  ], h("div", { class: timestamps ? "log timed" : "log" }, log.element));
}
