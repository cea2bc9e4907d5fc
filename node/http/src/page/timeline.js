// The event timeline: a lane for tasks, one for each node with an outage, and the event list.

import { h, list } from "./dom.js";
import { count, jobLabel, label, span, time } from "./format.js";
import { readEvents, store } from "./store.js";

const SPANS = [[5, "5 minutes"], [15, "15 minutes"], [60, "1 hour"], [24 * 60, "1 day"], [7 * 24 * 60, "1 week"]];
/** Per-task events, which are hidden unless requested. */
const TASK_EVENTS = new Set(["task-placed", "task-started", "task-ended", "task-waiting", "transfer"]);
const TONES = {
  "node-dead": "bad", "task-displaced": "bad", "promise-broken": "bad", "peer-refused": "bad", "target-missed": "bad",
  "node-suspect": "busy", "task-retried": "busy", "task-preempted": "busy", "task-reconciled": "busy", draining: "busy", missed: "busy",
  "node-alive": "good", "node-joined": "good", "job-finished": "good", "promise-kept": "good", "target-met": "good",
};
const WIDTH = 1000;
const LANE = 16;
const STEPS = 120;
const SHOWN = 200;

/** Removes duplicates of node events, which every node reports. */
export function distinct(events) {
  const last = new Map();
  return events.filter((event) => {
    if (!event.kind.startsWith("node-")) return true;
    const subject = event.subject?.id;
    const known = last.get(subject);
    last.set(subject, event);
    return known?.kind !== event.kind || event.at_ms - known.at_ms > 60_000;
  });
}

/** Groups the tasks of one job that were displaced from the same node. */
function together(events) {
  const last = new Map();
  return events.flatMap((event) => {
    if (event.kind !== "task-displaced") return [event];
    const of = `${event.job} ${event.subject?.id}`;
    const known = last.get(of);
    if (known && event.at_ms - known.at_ms < 5000) {
      known.tasks += 1;
      const job = store.jobs.find(({ id }) => id === event.job) ?? { id: event.job };
      known.message = `${known.tasks} tasks of job ${jobLabel(job)} were displaced from ${label(event.subject)}`;
      return [];
    }
    const first = { ...event, tasks: 1 };
    last.set(of, first);
    return [first];
  });
}

/** Derives the nodes' outages from the events. */
function outages(events, until) {
  const away = new Map();
  for (const event of events) {
    if (!event.subject || !event.kind.startsWith("node-")) continue;
    const { id } = event.subject;
    const of = away.get(id) ?? { node: event.subject, spans: [] };
    const last = of.spans.at(-1);
    if (event.kind === "node-dead" && !(last && last.to === null)) {
      of.spans.push({ from: event.at_ms, to: null });
      away.set(id, of);
    } else if ((event.kind === "node-alive" || event.kind === "node-joined") && last?.to === null) {
      last.to = event.at_ms;
    }
  }
  const there = new Set(store.nodes.filter((node) => node.state === "alive").map((node) => node.id));
  for (const [id, of] of away) {
    for (const gap of of.spans) gap.to ??= there.has(id) ? gap.from + 1000 : until;
  }
  return [...away.values()];
}

export class Timeline {
  constructor(whole = false) {
    this.whole = whole;
    this.lanes = h("div", { class: "lanes" });
    this.span = h("select", { "aria-label": "Time range", onchange: () => this.look() },
      SPANS.map(([minutes, name]) => h("option", { value: minutes, selected: minutes === 15 }, name)));
    this.all = h("input", { type: "checkbox", onchange: () => this.update() });
    this.events = h("ol", { class: "events" });
    this.nothing = h("p", { class: "note" }, "No events in this time range.");
    this.element = h("section", {},
      h("div", { class: "bar" }, h("h2", {}, "Events"), this.span,
        h("label", {}, this.all, " show task events")),
      this.lanes, this.events, this.nothing);
  }

  get back() {
    return Number(this.span.value) * 60_000;
  }

  look() {
    const since = Date.now() - this.back;
    if (since < store.since - 60_000) readEvents(since);
    this.update();
  }

  update() {
    const now = Date.now();
    const from = now - this.back;
    const events = store.events.filter((event) => event.at_ms >= from);
    this.draw(events, from, now);
    const listed = this.all.checked ? distinct(events)
      : together(distinct(events).filter((event) => !TASK_EVENTS.has(event.kind)));
    const shown = listed.slice(this.whole ? -SHOWN : -12).reverse();
    list(this.events, shown, (event) => `${event.node.id} ${event.seq} ${event.at_ms} ${event.message}`, line);
    this.nothing.hidden = shown.length > 0;
  }

  draw(events, from, until) {
    const x = (at) => (WIDTH * (Math.max(at, from) - from)) / (until - from);
    const steps = Array.from({ length: STEPS }, () => ({ started: 0, failed: 0, displaced: 0 }));
    for (const event of events) {
      const step = steps[Math.min(STEPS - 1, Math.floor((STEPS * (event.at_ms - from)) / (until - from)))];
      if (event.kind === "task-started") step.started += 1;
      if (event.kind === "task-retried") step.failed += 1;
      if (event.kind === "task-displaced") step.displaced += 1;
    }
    const most = Math.max(1, ...steps.map((step) => Math.max(step.started, step.failed + step.displaced)));
    const bars = steps.flatMap((step, at) => {
      const bar = (number, top, kind) => number > 0 && h("rect", {
        class: kind, x: (at * WIDTH) / STEPS, width: WIDTH / STEPS - 1,
        y: top ? 24 - (22 * number) / most : 25, height: Math.max(2, (22 * number) / most),
      });
      return [bar(step.started, true, "started"), bar(step.failed + step.displaced, false, "displaced")];
    });
    const sum = (kind) => steps.reduce((total, step) => total + step[kind], 0);
    const tasks = `${count(sum("started"), "task")} started, ${sum("displaced")} displaced, ${sum("failed")} retried`;
    const height = sum("failed") + sum("displaced") > 0 ? 48 : 24;
    const lanes = [lane("Tasks", height, tasks, bars)];
    for (const { node, spans } of outages(events, until)) {
      const description = spans.map((gap) => `unreachable for ${span(gap.to - gap.from)} at ${time(gap.from)}`).join(", ");
      lanes.push(lane(label(node), LANE, description, [
        h("rect", { class: "there", x: 0, y: 5, width: WIDTH, height: 6 }),
        spans.map((gap) => h("rect", { class: "away", x: x(gap.from), y: 1, width: Math.max(3, x(gap.to) - x(gap.from)), height: 14 })),
      ]));
    }
    this.lanes.replaceChildren(...lanes);
  }
}

function lane(name, height, description, shapes) {
  return h("div", { class: "lane" }, h("span", {}, name),
    h("svg", { viewBox: `0 0 ${WIDTH} ${height}`, height, preserveAspectRatio: "none", role: "img", "aria-label": description }, h("title", {}, description), shapes));
}

function line(event) {
  const href = event.task && !(event.tasks > 1) ? `#/task/${event.task}` : event.job ? `#/job/${event.job}` : event.subject ? `#/node/${event.subject.id}` : null;
  return h("li", { class: TONES[event.kind] ?? "" },
    h("time", { datetime: new Date(event.at_ms).toISOString() }, time(event.at_ms)), " ",
    href ? h("a", { href }, event.message) : event.message);
}
