// Syntax highlighting for YAML and TOML. It only chooses colours: the daemon parses the file.

import { h } from "./dom.js";

const QUOTED = String.raw`"(?:[^"\\]|\\.)*"|'[^']*'`;
const CONSTANT = String.raw`true|false|null|[-+]?\d[\d_.]*`;
/** The tokens of each language. A group's name is the token's class. The others stay plain. */
const YAML = new RegExp([
  String.raw`(?<comment>(?<!\S)#.*)`,
  String.raw`(?<key>(?:${QUOTED}|[\w./<@][^\s:,{}[\]]*)(?=:(?:\s|$)))`,
  `(?<string>${QUOTED})`,
  String.raw`(?<constant>(?:${CONSTANT})(?=\s*(?:[,\]}#]|$)))`,
  String.raw`(?<special>^---|[&*!][\w-]+|\$\{[^}]*\}|[|>][-+\d]*\s*$)`,
  String.raw`[^\s,{}[\]$]+`,
].join("|"), "g");
const TOML = new RegExp([
  "(?<comment>#.*)",
  String.raw`(?<special>^\s*\[\[?[\w.-]+\]\]?)`,
  String.raw`(?<key>(?:${QUOTED}|[\w.-]+)(?=\s*=))`,
  `(?<string>""".*?(?:"""|$)|'''.*?(?:'''|$)|${QUOTED})`,
  `(?<constant>${CONSTANT})`,
  String.raw`[\w.-]+`,
].join("|"), "g");
/** Longer lines stay plain, because the patterns are not linear in the worst case. */
const MAX_LINE_LENGTH = 1000;

const token = (kind, text) => h("span", { class: kind }, text);

function tokens(line, pattern) {
  if (line.length > MAX_LINE_LENGTH) return [line];
  const parts = [];
  let done = 0;
  for (const { 0: text, index, groups } of line.matchAll(pattern)) {
    const kind = Object.keys(groups).find((name) => groups[name]);
    if (!kind) continue;
    parts.push(line.slice(done, index), token(kind, text));
    done = index + text.length;
  }
  return [...parts, line.slice(done)];
}

const lastText = (parts, kind) => (!parts.at(-1) && parts.at(-2)?.props.class === kind ? parts.at(-2).children[0] : "");

function yaml(lines) {
  // The indentation of the line that has opened a block of text.
  let block = Infinity;
  return lines.map((line) => {
    if (line.search(/\S|$/) > block || !line.trim()) return token("string", line);
    const parts = tokens(line, YAML);
    block = /^[|>]/.test(lastText(parts, "special")) ? line.search(/[^\s-](?=.*:)|[|>]/) : Infinity;
    if (/^\s*- [|>]/.test(line)) block = line.indexOf("-");
    return parts;
  });
}

function toml(lines) {
  // The quotes that have opened a string of several lines.
  let quotes;
  return lines.map((line) => {
    if (quotes && !line.includes(quotes)) return token("string", line);
    const start = quotes ? line.indexOf(quotes) + 3 : 0;
    const parts = tokens(line.slice(start), TOML);
    const [, opened, rest] = lastText(parts, "string").match(/^("""|''')(.*)/) ?? [];
    quotes = opened && !rest.endsWith(opened) && opened;
    return [token("string", line.slice(0, start)), parts];
  });
}

/** Returns the content of each line of a file. The first line that is not a comment shows the language. */
export function highlight(text) {
  const lines = text.split("\n");
  const isToml = /^\s*(\[|[\w."'-]+\s*=)/.test(lines.find((line) => /^\s*[^\s#]/.test(line)) ?? "");
  return isToml ? toml(lines) : yaml(lines);
}
