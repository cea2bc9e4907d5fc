// Files on the screen: a listing, an editor, and the difference between two texts.

import { h } from "./dom.js";
import { count } from "./format.js";
import { keep } from "./store.js";
import { highlight } from "./syntax.js";

/** Number of unchanged lines around a change. */
const CONTEXT = 3;
/** Maximum size of the table that aligns two texts. Beyond it, the changed part is shown as replaced. */
const MAX_CELLS = 4_000_000;

/** Computes a description only when one of the texts has changed. Rendering then skips it too. */
const memo = (texts, describe) => keep(`code ${JSON.stringify(texts)}`, describe);

/** A file with line numbers. `marks` maps a line's number to its `level` and `text`. */
export const listing = (text, props = { tabindex: 0, "aria-label": "File" }, marks = {}) => memo([text, props, marks], () =>
  h("pre", { class: "code", ...props }, highlight(text).map((line, at) => h("div", { class: marks[at + 1]?.level, "data-note": marks[at + 1]?.text }, line))));

/** A transparent text field over a listing, so that typing, undo and selection are the browser's own. */
export const editor = (props, marks) => h("div", { class: "editor" }, h("div", {},
  listing(props.value, { "aria-hidden": "true" }, marks),
  h("textarea", { ...props, "aria-label": "File", spellcheck: "false", autocapitalize: "off", wrap: "off" })));

/** Moves the editor's cursor to the end of a line. */
export function showLine(number) {
  const area = document.querySelector(".editor textarea");
  if (!area) return;
  const end = area.value.split("\n").slice(0, number).join("\n").length;
  area.focus({ preventScroll: true });
  area.setSelectionRange(end, end);
  area.previousSibling.children[number - 1]?.scrollIntoView({ block: "center", inline: "start" });
}

/** Returns the kind of each line, `same`, `removed` or `added`, by the longest common subsequence. */
export function align(old, now) {
  let [start, end] = [0, 0];
  const shorter = Math.min(old.length, now.length);
  while (start < shorter && old[start] === now[start]) start += 1;
  while (start + end < shorter && old.at(-1 - end) === now.at(-1 - end)) end += 1;
  const [a, b] = [old, now].map((lines) => lines.slice(start, lines.length - end));
  const common = a.length * b.length <= MAX_CELLS && Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; common && i >= 0; i -= 1) {
    for (let j = b.length - 1; j >= 0; j -= 1) common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  const kinds = Array(start).fill("same");
  for (let [i, j] = [0, 0]; i < a.length || j < b.length;) {
    const isRemoved = j === b.length || (i < a.length && (!common || common[i + 1][j] >= common[i][j + 1]));
    const kind = common && a[i] === b[j] ? "same" : isRemoved ? "removed" : "added";
    kinds.push(kind);
    [i, j] = [i + (kind !== "added"), j + (kind !== "removed")];
  }
  return kinds.concat(Array(end).fill("same"));
}

/** The changed lines of a file, each with some context and its number. */
export const difference = (before, after) => memo([before, after], () => {
  const texts = [before, after].map((text) => text.replaceAll("\r\n", "\n").replace(/\n$/, ""));
  const kinds = align(...texts.map((text) => (text ? text.split("\n") : [])));
  const [old, now] = texts.map(highlight);
  let [i, j, skipped] = [0, 0, 0];
  const gap = () => skipped && h("div", { class: "skipped" }, count(skipped, "unchanged line"));
  const lines = kinds.map((kind, at) => {
    [i, j] = [i + (kind !== "added"), j + (kind !== "removed")];
    if (kinds.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).every((it) => it === "same")) {
      skipped += 1;
      return undefined;
    }
    const [tag, number, content] = kind === "removed" ? ["del", i, old[i - 1]] : [kind === "added" ? "ins" : "div", j, now[j - 1]];
    const shown = [gap(), h(tag, { "data-line": number }, content)];
    skipped = 0;
    return shown;
  });
  return h("pre", { class: "code difference", tabindex: 0, "aria-label": "Difference" }, lines, gap());
});
