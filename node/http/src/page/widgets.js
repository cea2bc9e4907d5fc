// The building blocks of the views.

import { h } from "./dom.js";
import { ago, bytes, join, label, span, time } from "./format.js";
import { href, route, setQuery } from "./route.js";

const PAGE_SIZE = 50;
const COLLATOR = new Intl.Collator(undefined, { numeric: true });

export const link = (to, text, props) => h("a", { href: to, ...props }, text);
export const nodeLink = (node) => node && link(href(`node/${node.id}`), label(node));
export const button = (text, onclick, props) => h("button", { type: "button", onclick, ...props }, text);
export const note = (...content) => h("p", { class: "note" }, content);
export const moment = (at) => h("time", { datetime: new Date(at).toISOString() }, time(at));
export const loading = () => h("p", { class: "empty" }, "Loading…");
export const field = (text, props) => h("label", { class: "field" }, text, h("input", { autocomplete: "off", ...props }));

/** Content that a table sorts by a number instead of its text. */
export const ranked = (value, content) => h("data", { value }, content);
export const since = (at) => ranked(Date.now() - at, ago(at));
export const size = (count) => ranked(count, bytes(count));
export const duration = (ms) => ranked(ms, span(ms));

/** Warns of the nodes that are missing from a response. */
export const unanswered = (answer) => answer?.silent?.length && h("p", { class: "callout warning" }, `No response from ${join(answer.silent.map(label))}. The list may be incomplete.`);

/** A state with a symbol and a colour for its level: ok, idle, busy, warning or error. */
export const badge = (level, text) => h("span", { class: `badge ${level}` }, text);

export const heading = (title, state, ...actions) =>
  h("div", { class: "heading" }, h("h1", {}, title), state, h("div", { class: "actions" }, actions));

export const card = (title, tools, ...content) => h("section", { class: "card" },
  (title || tools) && h("div", { class: "tools" }, title && h("h2", {}, title), tools), content);

/** A list of `[name, value]` pairs, without those that have no value. */
export const facts = (pairs) => h("dl", {}, pairs.map(([name, value]) => value && [h("dt", {}, name), h("dd", {}, value)]));

export const meter = (part, text) => h("span", { class: "meter" },
  h("span", { class: "track" }, h("span", { class: part > 0.9 && "full", style: { width: `${Math.min(100, 100 * part || 0).toFixed(1)}%` } })), text);

/** Shows the parts of a message that are in backquotes as code. */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));

/** An API error with its details and remedy. */
export const failure = (error) => error && h("div", { class: "callout error", role: "alert" },
  h("p", {}, withCode(error.message)),
  error.details?.map(({ node, text }) => h("p", {}, node && `${label(node)}: `, text)),
  error.remedy && h("p", {}, h("b", {}, "Remedy: "), withCode(error.remedy)));

/** A menu of `[value, text]` options for the query parameter `name`. */
export function choice(name, description, options, fallback = "") {
  const chosen = route().query[name] ?? fallback;
  const all = options.some(([value]) => value === chosen) ? options : [...options, [chosen, chosen]];
  return h("select", { name, "aria-label": description, onchange: (event) => setQuery({ [name]: event.target.value }) },
    all.map(([value, text]) => h("option", { key: value, value, selected: value === chosen }, text)));
}

/** A checkbox for the query parameter `name`. */
export const toggle = (name, text) => h("label", {},
  h("input", { type: "checkbox", name, checked: Boolean(route().query[name]), onchange: (event) => setQuery({ [name]: event.target.checked && "1" }) }), text);

/** A search field for the query parameter `name`. `matches` applies it. */
export const search = () => h("input", {
  type: "search", name: "name", placeholder: "Filter by name", "aria-label": "Filter by name", value: route().query.name ?? "",
  oninput: (event) => setQuery({ name: event.target.value }, true),
});

export function matches(items, textOf) {
  const wanted = route().query.name?.toLowerCase();
  return wanted ? items?.filter((item) => textOf(item).toLowerCase().includes(wanted)) : items;
}

/** Returns the items of the current page, and the controls that change the page. */
export function paged(items) {
  const pages = Math.ceil(items.length / PAGE_SIZE);
  const page = Math.max(1, Math.min(pages, parseInt(route().query.page, 10) || 1));
  const [from, to] = [(page - 1) * PAGE_SIZE, Math.min(items.length, page * PAGE_SIZE)];
  const turn = (text, next) => button(text, () => setQuery({ page: next }), { disabled: next < 1 || next > pages });
  return [items.slice(from, to), pages > 1 && h("nav", { class: "pager", "aria-label": "Pages" },
    `${from + 1}–${to} of ${items.length}`, turn("Previous", page - 1), turn("Next", page + 1))];
}

/** The number or text by which a cell is sorted, or "" if it is empty. */
function sortKey(content) {
  if (typeof content === "number") return content;
  if (content?.tag === "data") return content.props.value;
  if (!content?.tag && !Array.isArray(content)) return content || "";
  const keys = (content.children ?? content).map(sortKey);
  return keys.find((key) => typeof key === "number") ?? keys.join("");
}

/** Sorts by the content of a column. Empty cells come last, and equal ones keep their order. */
function sorted(items, cellOf, direction) {
  const compare = (a, b) => (typeof a === "number" && typeof b === "number" ? a - b : COLLATOR.compare(a, b));
  const rows = items.map((item) => [sortKey(cellOf(item)), item]);
  return rows.sort(([a], [b]) => (a === "") - (b === "") || direction * compare(a, b)).map(([, item]) => item);
}

/**
 * A paged table, which the query parameter `sort` orders. `columns` maps each heading to a function that returns an item's
 * cell; the heading is also the cell's class. `row` returns a row's attributes, and `corners` has content that replaces headings.
 */
export function table(items, columns, { key, row, empty, corners = {}, isPaged = true }) {
  if (!items?.length) return items ? h("p", { class: "empty" }, empty) : loading();
  const names = Object.keys(columns);
  const kind = (name) => name.toLowerCase().replaceAll(" ", "-") || "controls";
  const { sort = "" } = route().query;
  const by = names.find((name) => sort.replace(/^-/, "") === kind(name));
  const isDescending = sort.startsWith("-");
  const ordered = by ? sorted(items, columns[by], isDescending ? -1 : 1) : items;
  const [shown, pager] = isPaged ? paged(ordered) : [ordered];
  // A heading sorts in ascending order, then in descending order, and then restores the view's own order.
  const head = (name) => h("th", { scope: "col", "data-column": kind(name), "aria-sort": name === by && (isDescending ? "descending" : "ascending") },
    corners[name] ?? (name && button(name, () => setQuery({ sort: name !== by ? kind(name) : !isDescending && `-${sort}` }, true), { class: "sort" })));
  const cell = (item, name, at) => h(at ? "td" : "th", { class: kind(name), scope: !at && "row", "data-label": name }, columns[name](item));
  return [h("table", {},
    h("thead", {}, h("tr", {}, names.map(head))),
    h("tbody", {}, shown.map((item) => h("tr", { key: key(item), ...row?.(item) }, names.map((name, at) => cell(item, name, at)))))),
  pager];
}

/** Links to the tabs of a view, followed by the content of the current one. `contents` maps titles to functions. */
export function tabs(contents) {
  const { place, query } = route();
  const names = Object.keys(contents);
  const current = names.find((name) => name.toLowerCase() === query.tab) ?? names[0];
  return [
    h("nav", { class: "tabs", "aria-label": "Sections" }, names.map((name, at) =>
      link(href(place, { tab: at && name.toLowerCase() }), name, { "aria-current": name === current && "page" }))),
    h("div", { key: current }, contents[current]()),
  ];
}
