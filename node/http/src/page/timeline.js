// The events view: a timeline with a lane for each node, and the event list.

import { h } from "./dom.js";
import { count, groupBy, join, label, span, time } from "./format.js";
import { href } from "./route.js";
import { useEvents, useItems, useNodes } from "./store.js";
import { card, choice, heading, link, loading, matches, moment, paged, search, toggle } from "./widgets.js";

const MINUTE = 60_000;
/** The time ranges in minutes, each with its name and the minutes between the ticks of the axis. */
const RANGES = { 5: ["5 minutes", 1], 15: ["15 minutes", 3], 60: ["hour", 15], 1440: ["day", 360], 10080: ["week", 2880] };
/** Routine events of single tasks, which are hidden unless requested. */
const TASK_EVENTS = /^(task-(placed|started|ended|waiting|stopped|displaced)|transfer)$/;
const LEVELS = Object.entries({
  error: /^(node-dead|job-unhealthy|task-retried|promise-broken|peer-refused|target-missed|update-taken-back|volume-data-lost)$/,
  warning: /^(node-suspect|task-(preempted|reconciled)|update-paused|run-missed|volume-(not-copied|copy-overdue)|certificate-(ends|missing)|address-failed|missed|fault)$/,
  ok: /^(node-(alive|joined)|job-(finished|recovered|updated)|promise-kept|target-met|volume-restored)$/,
});
/** Number of bars in the task lane. */
const STEPS = 90;
/** Maximum number of node lanes. In a larger cluster, nodes without an outage are omitted. */
const MAX_LANES = 16;
/** Time in milliseconds by which nodes may disagree about the start and the end of a partition. */
const TOLERANCE = 5000;

/** The level of an event. For some kinds it depends on the outcome in the message. */
function level(event) {
  const outcome = event.message.slice(event.message.indexOf(": "));
  if (event.kind === "job-finished" && /\b[1-9]\d* failed/.test(outcome)) return "error";
  if (event.kind === "task-ended" && /^: exit code [1-9]/.test(outcome)) return "error";
  if (event.kind === "task-displaced" && outcome.includes("unreachable")) return "error";
  return event.level ?? LEVELS.find(([, kinds]) => kinds.test(event.kind))?.[0] ?? "idle";
}

/** Removes duplicates of node events, which every node reports. */
function distinct(events) {
  const last = new Map();
  return events.filter((event) => {
    if (!event.kind.startsWith("node-")) return true;
    const known = last.get(event.subject?.id);
    last.set(event.subject?.id, event);
    return known?.kind !== event.kind || event.at_ms - known.at_ms > MINUTE;
  });
}

/** With one side only, the other nodes may as well have been down. */
const isSplit = (partition) => partition.sides.length > 1;
const sideName = (at) => String.fromCharCode(65 + at);

/** The index of a node's side, or -1. A node that has no report was on the only side that did not miss it. */
function sideOf({ sides }, node) {
  const has = (nodes) => nodes.some(({ id }) => id === node?.id);
  const reached = sides.filter((side) => !has(side.missed));
  return sides.indexOf(sides.find((side) => has(side.nodes)) ?? (reached.length === 1 && reached[0]));
}

const describe = (partition) => partition.sides.map((side, at) => `side ${sideName(at)} (${side.nodes.map(label).join(", ")})`).join(" and ");

/** Replaces the reports in which the sides of a partition call each other dead by one event at each end. */
function withPartitions(events, partitions) {
  const isExplained = (event) => /^node-(suspect|dead|alive)$/.test(event.kind) && partitions.some((partition) => sideOf(partition, event.subject) >= 0
    && event.at_ms > partition.began_at_ms - TOLERANCE && event.at_ms < (partition.ended_at_ms ?? Infinity) + TOLERANCE);
  const ends = partitions.flatMap(({ began_at_ms: began, ended_at_ms: ended }, at) => [
    { at_ms: began, kind: "partition", level: "warning", message: `network partition between ${describe(partitions[at])}` },
    ended && { at_ms: ended, kind: "partition", level: "ok", message: `the partition healed after ${span(ended - began)}` },
  ]);
  return [...events.filter((event) => !isExplained(event)), ...ends.filter(Boolean)].sort((a, b) => a.at_ms - b.at_ms);
}

/** The periods in which a node was unreachable or on one side of a partition. */
function periods(node, events, partitions) {
  const outages = [];
  for (const { kind, at_ms: at } of events) {
    const open = outages.find((outage) => !outage.to);
    if (kind === "node-dead" && !open) outages.push({ from: at, kind: "away", text: "unreachable" });
    if (open && /^node-(alive|joined|left)$/.test(kind)) open.to = at;
  }
  const open = outages.find((outage) => !outage.to);
  if (open && node.state === "alive") open.to = open.from + 1000;
  if (!open && node.state === "dead") outages.push({ from: Date.now() - node.record_age_ms, kind: "away", text: "unreachable" });
  return [...outages, ...partitions.flatMap((partition) => {
    const [side, period] = [isSplit(partition) ? sideOf(partition, node) : -1, { from: partition.began_at_ms, to: partition.ended_at_ms }];
    if (side >= 0) return { ...period, kind: `side-${side % 2}`, mark: sideName(side), text: `partition, side ${sideName(side)}` };
    // The events do not cover an outage that began before the first of them.
    const isMissed = partition.sides.every(({ missed }) => missed.some(({ id }) => id === node.id));
    return isMissed && !outages.length ? { ...period, kind: "away", text: "unreachable" } : [];
  })];
}

function timeline(events, partitions, range, tick) {
  const until = Date.now();
  const from = until - range;
  const percent = (duration) => `${((100 * duration) / range).toFixed(2)}%`;
  const lane = (name, kind, content) => h("div", { class: `lane ${kind}` }, h("span", {}, name), h("div", {}, content));

  const step = range / STEPS;
  const counted = events.filter((event) => event.task && (event.kind === "task-started" || level(event) === "error"));
  const steps = [...groupBy(counted, (event) => step * Math.floor(event.at_ms / step))];
  const most = Math.max(...steps.map(([, members]) => members.length));
  const bars = steps.map(([at, members]) => {
    const started = members.filter((event) => event.kind === "task-started").length;
    const failed = members.length - started;
    const part = (kind, number) => number && h("i", { class: kind, style: { height: `${(100 * number) / most}%` } });
    return h("span", { title: `${time(at)}: ${count(started, "task")} started, ${failed} failed or lost`, style: { left: percent(Math.max(0, at - from)), width: percent(0.8 * step) } },
      part("failed", failed), part("started", started));
  });

  const byNode = groupBy(events, (event) => event.subject?.id);
  const all = useNodes().map((node) => [node, periods(node, byNode.get(node.id) ?? [], partitions)]);
  const shown = all.length > MAX_LANES ? all.filter(([, found]) => found.length).slice(0, MAX_LANES) : all;
  const block = (period) => {
    const [start, end] = [Math.max(from, period.from), period.to ?? until];
    const text = `${period.text} for ${span(end - period.from)} from ${time(period.from)}`;
    return h("i", { class: period.kind, role: "img", title: text, "aria-label": text, style: { right: percent(until - end), width: percent(end - start) } }, period.mark);
  };

  const offset = new Date().getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let at = tick * Math.ceil((from - offset) / tick) + offset; at < until; at += tick) ticks.push(at);
  const format = range > 1440 * MINUTE ? { day: "numeric", month: "short" } : { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  const key = (kind, text, mark) => h("span", {}, h("i", { class: kind }, mark), text);
  return h("div", { class: "timeline body" },
    lane("Tasks", "bars", bars),
    shown.map(([node, found]) => lane(label(node), "presence", found.map(block))),
    lane("", "axis", ticks.map((at) => h("span", { style: { left: percent(at - from) } }, new Date(at).toLocaleString(undefined, format)))),
    h("p", { class: "legend" }, key("started", "tasks started"), key("failed", "tasks failed or lost"), key("up", "node up"), key("away", "node unreachable"),
      h("span", {}, h("i", { class: "side-0" }, "A"), h("i", { class: "side-1" }, "B"), "sides of a partition")));
}

/** A paged list of events, newest first. */
export function eventList({ events, isLoading }) {
  const [shown, pager] = paged([...events].reverse());
  const line = (event) => {
    const place = event.task ? `task/${event.task}` : event.job ? `job/${event.job}` : event.subject && `node/${event.subject.id}`;
    return h("li", { key: join([event.node?.id, event.seq, event.at_ms, event.message]), class: level(event) },
      moment(event.at_ms), place ? link(href(place), event.message) : h("span", {}, event.message));
  };
  return shown.length ? [h("ol", { class: "events body" }, shown.map(line)), pager] : isLoading ? loading() : h("p", { class: "empty" }, "No events.");
}

export function eventsView(_, query) {
  const minutes = Object.hasOwn(RANGES, query.range) ? query.range : "15";
  const range = minutes * MINUTE;
  const partitions = useItems("/v1/partitions", 5000).filter((it) => (it.ended_at_ms ?? Infinity) > Date.now() - range);
  const { events: all, isLoading } = useEvents(range);
  const events = withPartitions(distinct(all), partitions.filter(isSplit));
  // The end of a replaced version would read as if the service had stopped.
  const replaced = new Set(events.filter((event) => event.kind === "job-updated").map((event) => event.message.split(" ").at(-1)));
  const isRoutine = (event) => level(event) !== "error" && (TASK_EVENTS.test(event.kind) || (replaced.has(event.job) && /^job-(stopped|finished)$/.test(event.kind)));
  const listed = events.filter((event) => (query.routine || !isRoutine(event)) && (!query.problems || ["error", "warning"].includes(level(event))));
  return [
    heading("Events", null, choice("range", "Time range", Object.entries(RANGES).map(([value, [name]]) => [value, `Last ${name}`]), "15")),
    card(null, null, timeline(events, partitions, range, RANGES[minutes][1] * MINUTE)),
    card(null, [search(), toggle("problems", "Only problems"), toggle("routine", "Routine events")], eventList({ events: matches(listed, (event) => event.message), isLoading })),
  ];
}
