// A job's performance: its target, its usage, and the chart with the sizing decisions.

import { ceiling, curve, latency, number } from "./chart.js";
import { h } from "./dom.js";
import { bytes, cores, count, span, sum, time } from "./format.js";
import { card, facts, moment } from "./widgets.js";

/** The chart's margins and the heights of its two panels, in pixels. */
const LEFT = 72;
const RIGHT = 12;
const HEAD = 26;
const PANEL = 130;
const FOOT = 44;
/** Spikes above this multiple of the target, or of the 80th percentile, are cut off so that they do not flatten the rest. */
const MAX_SCALE = 3;
const LISTED = 20;

/** For each kind of target, the name and the format of its values. */
const KINDS = {
  p95: ["p95 latency", latency],
  rate: ["Rate", (rate) => `${number(rate)}/s`],
  finish: ["Expected duration", span],
  backlog: ["Backlog per task", number],
};

/** Summarizes a target, such as "p95 143 ms of 200 ms, met". */
export function targetState(target) {
  if (!target?.kind) return undefined;
  const { kind, measured, value } = target;
  const values = KINDS[kind] && !target.due_at_ms && [measured, value].filter((it) => it !== undefined).map(KINDS[kind][1]).join(" of ");
  return [
    values && `${kind} ${values}`,
    target.ends_at_ms && `${measured === undefined ? "ended" : "ends"} ${time(target.ends_at_ms)}`,
    target.due_at_ms && `due ${time(target.due_at_ms)}`,
    target.state.replace("-", " ") + (target.reason ? `: ${target.reason}` : ""),
    target.pinned && `count pinned at ${target.pinned}`,
  ].filter(Boolean).join(", ");
}

function size(sizes) {
  const [cpu, memory] = ["cpu_millis", "memory"].map((key) => sum(sizes, key));
  return count(Number(cores(cpu)), "core") + (memory ? `, ${bytes(memory)}` : "");
}

/** The facts about a job's target and size. Its usage is in the task list. */
function figures(view) {
  const { target, need, requests, tasks } = view;
  const classes = (all) => all?.slice(0, LISTED).map((it) => `${it.class} (${it.slowdown.toFixed(1)}×)`).join(", ");
  return [
    ["Target", targetState(target)],
    ["Remedy", target?.remedy],
    ["Met", view.minutes_measured && `in ${view.minutes_met} of ${count(view.minutes_measured, "measured minute")}`],
    ["Need", need && `${number(need.cores)} cores = ${number(need.per_second)}/s × ${latency(need.cost_ms)} + margin ${number(need.margin)}`],
    ["Requests", requests && `${number(requests.per_second)}/s, median ${latency(requests.p50_ms)}, p95 ${latency(requests.p95_ms)}`],
    ["Slowed by", classes(view.slowed_by)],
    ["Slows", classes(view.slows)],
    ["Guard", [...new Set(tasks.flatMap((task) => task.guard?.map((note) => `on ${task.node.name}, ${note}`) ?? []))].slice(0, LISTED).join("; ")],
    ["Reserved now", view.decisions.length && tasks.length && `${size(tasks.map((task) => task.reserved))} by ${count(tasks.length, "task")}`],
    ["Suggested reservation", !target?.kind && view.suggested && `${size([view.suggested])} per task`],
  ].filter(([, value]) => value);
}

const triangle = (x, y) => `M${x},${y}l5,10h-10Z`;

/** The axis and the legend of a panel that starts at `top`, and the function that places a value in it. */
function panel(top, width, most, format, legend) {
  const y = (value) => top + HEAD + PANEL * (1 - Math.min(1, value / most));
  const grid = [0, most / 2, most].map((value) => [
    h("line", { class: "grid", x1: LEFT, x2: width - RIGHT, y1: y(value), y2: y(value) }),
    h("text", { x: LEFT - 6, y: y(value) + 4, "text-anchor": "end" }, value ? format(value) : "0"),
  ]);
  let left = LEFT;
  const keys = legend.map(([kind, name]) => {
    const shape = kind === "decision" ? triangle(left + 12, top + 6) : `M${left},${top + 12}h18`;
    const key = [h("path", { class: `key ${kind}`, d: shape }), h("text", { x: left + 24, y: top + 16 }, name)];
    left += 40 + 6.5 * name.length;
    return key;
  });
  return [y, [grid, keys]];
}

function chart({ target, history, decisions }, width) {
  const [from, until] = [history[0].at_ms, history.at(-1).at_ms];
  const x = (at) => LEFT + (width - LEFT - RIGHT) * Math.min(1, (at - from) / (until - from || 1));
  const highest = (key) => Math.max(...history.map((sample) => sample[key] ?? 0));
  const shapes = [];
  let top = 0;
  if (KINDS[target?.kind]) {
    const [name, format] = KINDS[target.kind];
    const values = history.map((sample) => sample.measured ?? 0).sort((a, b) => a - b);
    const usual = Math.max(target.value, values[Math.floor(0.8 * values.length)]);
    const most = ceiling(Math.max(1.2 * target.value, Math.min(values.at(-1), MAX_SCALE * usual)));
    const label = (value) => (value === most && values.at(-1) > most ? "≥" : "") + format(value);
    const [y, axis] = panel(top, width, most, label, [["measured", name], ["target", `target ${format(target.value)}`]]);
    shapes.push(axis, h("line", { class: "target", x1: LEFT, x2: width - RIGHT, y1: y(target.value), y2: y(target.value) }),
      h("path", { class: "measured", d: curve(history, "measured", x, y) }));
    top += HEAD + PANEL + 14;
  }
  const most = ceiling(Math.max(100, highest("reserved_cpu_millis"), highest("used_cpu_millis")));
  const [y, axis] = panel(top, width, most, cores, [["reserved", "cores reserved"], ["consumed", "used"], ["decision", "decision"]]);
  shapes.push(axis, h("path", { class: "reserved", d: `${curve(history, "reserved_cpu_millis", x, y)}V${y(0)}H${LEFT}Z` }),
    h("path", { class: "consumed", d: curve(history, "used_cpu_millis", x, y) }));
  const marks = decisions.filter((decision) => decision.at_ms >= from).map((decision) =>
    h("path", { class: "decision", d: triangle(x(decision.at_ms), y(0) + 3) }, h("title", {}, `${time(decision.at_ms)} ${decision.message}`)));
  const ticks = [[0, "start"], [0.5, "middle"], [1, "end"]].map(([part, anchor]) => {
    const at = from + part * (until - from);
    return h("text", { x: x(at), y: y(0) + 30, "text-anchor": anchor }, time(at));
  });
  const description = [targetState(target), `reserved and used CPU over ${span(until - from)}`].filter(Boolean).join("; ");
  return h("svg", { width, height: top + HEAD + PANEL + FOOT, role: "img", "aria-label": description }, shapes, marks, ticks);
}

/** The performance card of a job, if there is anything to show. */
export function performanceCard(view) {
  const width = Math.max(300, document.querySelector("main").clientWidth - 66);
  const hasChart = view.history.length > 1;
  return (hasChart || figures(view).length) && card("Performance", null, h("div", { class: "performance body" },
    facts(figures(view)),
    hasChart && h("div", { class: "chart" }, chart(view, width)),
    h("ol", { class: "events", "aria-label": "Decisions" },
      view.decisions.slice(-LISTED).reverse().map((it) => h("li", {}, moment(it.at_ms), h("span", {}, it.message))))));
}
