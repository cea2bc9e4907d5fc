// The usage history of a job or node, as charts.

import { ceiling, curve, latency, number } from "./chart.js";
import { h } from "./dom.js";
import { bytes, join, label, span, time } from "./format.js";
import { route } from "./route.js";
import { draw, keep, use } from "./store.js";
import { card, choice, loading, note } from "./widgets.js";

const HOUR = 3_600_000;
/** The ranges in hours, each with its name and the hours between the ticks of the axis. */
const RANGES = { 3: ["3 hours", 1], 24: ["day", 6], 168: ["week", 48] };
/** The size of a chart and its margins, in pixels. */
const [HEIGHT, TOP, LEFT, RIGHT, BOTTOM] = [170, 10, 68, 24, 24];

/** For each chart: its title, the format of its values, the lowest end of its axis, and the name of each line. */
const CHARTS = [
  ["CPU", (millis) => `${number(millis / 1000)} cores`, 20, { cpu_millis: "" }],
  ["Memory", bytes, 2 ** 20, { memory: "" }],
  ["Requests", (rate) => `${number(rate)}/s`, 0.1, { requests: "" }],
  ["Latency", latency, 1, { p95_ms: "p95", p50_ms: "median" }],
];

function chart({ points, step_ms: step }, [title, format, least, lines], { width, tick, cursor }) {
  const keys = Object.keys(lines);
  const [from, until] = [points[0].at_ms, points.at(-1).at_ms];
  const highest = Math.max(least, ...keys.flatMap((key) => points.map((point) => point[key] ?? 0)));
  const unit = format === bytes ? 1024 ** Math.floor(Math.log2(highest) / 10) : 1;
  const most = unit * ceiling(highest / unit);
  const x = (at) => LEFT + ((width - LEFT - RIGHT) * (at - from)) / (until - from);
  const y = (value) => TOP + (HEIGHT - TOP - BOTTOM) * (1 - value / most);
  const offset = new Date().getTimezoneOffset() * 60_000;
  const ticks = [];
  for (let at = tick * Math.ceil((from - offset) / tick) + offset; at <= until; at += tick) ticks.push(at);
  const style = tick > 24 * HOUR ? { day: "numeric", month: "short" } : { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };

  const pointed = points.find((point) => point.at_ms === cursor.at);
  const shown = pointed ?? points.findLast((point) => point[keys[0]] !== undefined);
  const values = keys.map((key, at) => shown?.[key] !== undefined && h("span", { class: `line-${at}` }, join([lines[key], format(shown[key])], " ")));
  const point = (event) => {
    const part = (event.clientX - event.currentTarget.getBoundingClientRect().left - LEFT) / (width - LEFT - RIGHT);
    const at = event.type === "pointerleave" && event.pointerType === "mouse" ? undefined : points[Math.round(part * (points.length - 1))]?.at_ms;
    if (at === cursor.at) return;
    cursor.at = at;
    draw();
  };
  const band = (it) => `M${x(Math.max(from, it.at_ms - step / 2))},${TOP}H${x(Math.min(until, it.at_ms + step / 2))}V${y(0)}H${x(Math.max(from, it.at_ms - step / 2))}Z`;
  return h("figure", { class: "chart" },
    h("figcaption", {}, h("b", {}, title), values.some(Boolean) ? values : "no data", shown && h("time", {}, time(shown.at_ms))),
    h("svg", { width, height: HEIGHT, role: "img", "aria-label": `${title}, at most ${format(highest)}`, onpointermove: point, onpointerdown: point, onpointerleave: point },
      h("path", { class: "partial", d: points.filter((it) => it.missing).map(band).join("") }),
      [0, most / 2, most].map((value) => [
        h("line", { class: "grid", x1: LEFT, x2: width - RIGHT, y1: y(value), y2: y(value) }),
        h("text", { x: LEFT - 6, y: y(value) + 4, "text-anchor": "end" }, value ? format(value).replace(" cores", "") : "0"),
      ]),
      ticks.map((at) => h("text", { x: x(at), y: HEIGHT - 6, "text-anchor": "middle" }, new Date(at).toLocaleString(undefined, style))),
      pointed && h("line", { class: "cursor", x1: x(pointed.at_ms), x2: x(pointed.at_ms), y1: TOP, y2: y(0) }),
      keys.map((key, at) => h("path", { class: `measured line-${at}`, d: curve(points, key, x, y) })),
      shown && keys.map((key, at) => h("path", { class: `measured dot line-${at}`, d: curve([shown], key, x, y) }))));
}

/** The charts for a route of the API. `explanation` states what the values cover. */
export function usageCard(url, explanation) {
  const hours = Object.hasOwn(RANGES, route().query.hours) ? route().query.hours : "24";
  const history = use(`${url}?hours=${hours}`, 30_000);
  const menu = choice("hours", "Time range", Object.entries(RANGES).map(([value, [name]]) => [value, `Last ${name}`]), "24");
  if (!history) return card("Usage", menu, loading());
  const { points, silent } = history;
  const available = document.querySelector("main").clientWidth - 58;
  const layout = { width: available > 800 ? (available - 24) / 2 : available, tick: RANGES[hours][1] * HOUR, cursor: keep("cursor", () => ({})) };
  const charts = CHARTS.slice(0, points.some((point) => point.requests) ? 4 : 2);
  const partial = [...new Set(points.flatMap((point) => point.missing ?? []))];
  return card("Usage", menu,
    silent.length && h("p", { class: "callout warning" }, `The share of ${join(silent.map(label))} is missing. Each node stores its own, and must be reachable and keep a history.`),
    points.some((point) => point.requests !== undefined) ? h("div", { class: "body" },
      h("div", { class: "charts" }, charts.map((it) => chart(history, it, layout))),
      note(`Means over ${span(history.step_ms).replace(/ 0 min$/, "")}. ${explanation} A gap has no measurements.`,
        partial.length && ` In the shaded periods, the share of ${join(partial)} may be missing.`))
      : h("p", { class: "empty" }, "No measurements are available for this range. Nodes take one every 30 seconds."));
}
