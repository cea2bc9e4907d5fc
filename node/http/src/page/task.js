// The task view: status, output, terminal and placement.

import { taskActions } from "./actions.js";
import { path } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, cpuUsage, jobLabel, join, label, span, time, times } from "./format.js";
import { retries, slowdown, taskBadge, taskDetails, taskLevel } from "./job.js";
import { logs } from "./logs.js";
import { href } from "./route.js";
import { items } from "./sharing.js";
import { draw, keep, use, useTasks } from "./store.js";
import { Terminal } from "./terminal.js";
import { button, card, facts, heading, link, moment, nodeLink, note, tabs } from "./widgets.js";

const LISTED_CANDIDATES = 24;

function taskFacts(job, task) {
  const usage = useTasks().find((it) => it.task === task.id);
  const { promise: limit } = task;
  const status = limit && (limit.broken_ms !== undefined ? `exceeded for ${span(limit.broken_ms)}` : limit.times ? "met" : "not monitored yet");
  return facts([
    ["Job", link(href(`job/${job.id}`), jobLabel(job))],
    ["Node", nodeLink(task.node)],
    ["Items", items(task).join(", ")],
    ["Started", task.started_at_ms && time(task.started_at_ms)],
    ["Finished", task.ended_at_ms && time(task.ended_at_ms)],
    ["Usage", join([usage?.cpu_millis !== undefined && cpuUsage(usage.cpu_millis), usage?.memory !== undefined && bytes(usage.memory), slowdown(usage)])],
    ["Progress", task.progress && `${task.progress.done} units`],
    ["Slowdown limit", limit && `${times(limit.most)}: ${status}`],
    ["Restarts", join([retries(task) && `${retries(task)} after an exit`, task.moves && `${task.moves} rescheduled`])],
  ]);
}

/** Shows each candidate node with its score as a stacked bar. */
function placement({ candidates, offers = [], history = [], batch, decided_at_ms: at }) {
  const offered = offers.map(({ scout, places }) => ` The scout ${label(scout)} ${places === undefined ? "did not respond" : `offered ${count(places, "candidate")}`}.`);
  const partsOf = (candidate) => (candidate.live_parts?.length ? candidate.live_parts : candidate.cached_parts ?? []).filter((part) => part.value > 0);
  const best = Math.max(0.001, ...candidates.map((candidate) => partsOf(candidate).reduce((total, part) => total + part.value, 0)));
  const names = [...new Set(candidates.flatMap(partsOf).map((part) => part.name))];
  const colour = (name) => `part-${names.indexOf(name) % 6}`;
  const row = (candidate) => {
    const { verdict, reason, predicted } = candidate;
    const score = candidate.live_score ?? candidate.cached_score;
    const breakdown = partsOf(candidate).map((part) => `${part.name} ${part.value.toFixed(2)}`).join(", ");
    return h("div", { class: verdict === "chosen" && "chosen" }, h("span", {}, label(candidate.node)),
      h("div", { class: "score", role: "img", title: breakdown, "aria-label": breakdown },
        partsOf(candidate).map((part) => h("i", { class: colour(part.name), style: { width: `${(100 * part.value) / best}%` } }))),
      h("span", { class: "note" }, join([verdict, reason, score !== undefined && `score ${score.toFixed(2)}`,
        predicted && `speed ${predicted.speed.toFixed(2)}`, predicted?.slowdown > 1.01 && `${times(predicted.slowdown)} slowdown`])));
  };
  return card(null, null, h("div", { class: "body" },
    h("p", {}, at ? [`${count(candidates.length, "node")} considered for ${count(batch, "task")} at ${time(at)}.`, offered] : "No placement decision is recorded."),
    h("div", { class: "candidates" }, candidates.slice(0, LISTED_CANDIDATES).map(row)),
    h("p", { class: "legend" }, names.map((name) => h("span", {}, h("i", { class: colour(name) }), name))),
    h("ol", { class: "events" }, history.map((line) => h("li", {}, moment(line.at_ms), h("span", {}, line.text))))));
}

export function taskView(id) {
  const [jobId, index] = id.split(".");
  const job = use(path`/v1/jobs/${jobId}?task=${index}`);
  const task = job?.tasks?.[0];
  if (!task) return job && [heading(`${jobLabel(job)}.${index}`), note("The job has no such task. ", link(href(`job/${job.id}`), "View the job"))];
  const name = `${jobLabel(job)}.${index}`;
  const shell = keep(`shell ${id}`, () => ({ isOpen: false }));
  const terminal = shell.isOpen && keep(`terminal ${id}`, () => new Terminal(task.id, name));
  const toggleTerminal = () => {
    shell.isOpen = !shell.isOpen;
    draw();
  };
  const why = () => use(path`/v1/tasks/${task.id}/why`, 5000);
  return [
    heading(name, taskBadge(job, task), (terminal || task.state === "running") && button(terminal ? "Close terminal" : "Terminal", toggleTerminal), taskActions(job, task)),
    taskDetails(task) && h("p", { class: `callout ${taskLevel(job, task)}` }, taskDetails(task)),
    terminal && h("div", {}, terminal.element, terminal.note),
    tabs({
      Summary: () => [card(null, null, h("div", { class: "body" }, taskFacts(job, task))), logs(job, index, false)],
      Placement: () => why() && placement(why()),
    }),
  ];
}
