// The interference view: the estimated slowdown for each pair of classes.

import { h } from "./dom.js";
import { times } from "./format.js";
import { use } from "./store.js";
import { card, heading, loading, note } from "./widgets.js";

function cell(pair) {
  if (!pair) return h("td");
  const source = pair.samples ? "measured" : "inferred";
  const cause = pair.by ? `, mainly from ${pair.by}` : "";
  const failures = pair.failures ? `; out-of-memory failures: ${pair.failures}` : "";
  return h("td", {
    title: `${pair.class} beside ${pair.beside}: ${pair.slowdown.toFixed(2)}× slowdown${cause} (${source}, ${times(pair.low)} to ${times(pair.high)})${failures}`,
    style: { "--heat": `${Math.round(60 * Math.min(1, Math.log2(pair.slowdown) / 2))}%`, opacity: 0.55 + 0.45 * pair.confidence },
  }, times(pair.slowdown));
}

export function interferenceView() {
  const pairs = use("/v1/interference", 30_000)?.items;
  if (!pairs) return [heading("Interference"), loading()];
  const names = [...new Set(pairs.map((pair) => pair.class))].sort();
  const known = new Map(pairs.map((pair) => [`${pair.class}\n${pair.beside}`, pair]));
  return [
    heading("Interference"),
    note("Estimated slowdown of each class of tasks (row) when it shares a node with another (column). Pale cells have few measurements."),
    card(null, null, names.length ? h("div", { class: "body heat" }, h("table", {},
      h("thead", {}, h("tr", {}, h("td"), names.map((name) => h("th", { scope: "col" }, h("span", {}, name))))),
      h("tbody", {}, names.map((name) => h("tr", {}, h("th", { scope: "row" }, name), names.map((other) => cell(known.get(`${name}\n${other}`))))))))
      : h("p", { class: "empty" }, "No data yet. Interference is learned from tasks that share a node.")),
  ];
}
