// The job view: tasks, logs, events and definition.

import { isOpen, jobActions, taskActions } from "./actions.js";
import { addresses } from "./addresses.js";
import { path } from "./api.js";
import { listing } from "./code.js";
import { h } from "./dom.js";
import { ago, cpuUsage, jobLabel, join, times } from "./format.js";
import { LEVELS, healthBadge, lastRun, logsAddress, nextRun, taskCounts } from "./lists.js";
import { logs } from "./logs.js";
import { performanceCard } from "./performance.js";
import { href } from "./route.js";
import { sharingFacts } from "./sharing.js";
import { use, useEvents, useItems, useTasks } from "./store.js";
import { eventList } from "./timeline.js";
import { usageCard } from "./usage.js";
import { badge, card, choice, duration, facts, heading, link, nodeLink, ranked, since, size, table, tabs } from "./widgets.js";

/** Time range of a job's events, in milliseconds. */
const EVENT_RANGE = 7 * 86_400_000;

/** A pending task is a problem only if its job has one. */
export const taskLevel = (job, task) => (task.state === "pending" && ["warning", "error"].includes(job.health.level) ? job.health.level : LEVELS[task.state]);

export function taskBadge(job, task) {
  const check = task.health && task.health !== "healthy" ? task.health : task.ready === false && "not ready";
  return task.state === "running" && check ? badge("warning", `running, ${check}`) : badge(taskLevel(job, task), task.offered ? "offered" : task.state);
}

export const cpu = (millis) => ranked(millis, cpuUsage(millis));

/** The columns for the usage that a node measures. `usageOf` returns it for a row. */
export const usageColumns = (usageOf) => ({
  CPU: (row) => usageOf(row)?.cpu_millis !== undefined && cpu(usageOf(row).cpu_millis),
  Memory: (row) => usageOf(row)?.memory !== undefined && size(usageOf(row).memory),
});

export const slowdown = (usage) => usage?.slowdown >= 1.3 && `${times(usage.slowdown)} slowdown`;

/** The number of restarts after an exit. `attempts` counts the attempts that have ended. */
export const retries = (task) => Math.max(0, task.attempts - (task.ended_at_ms ? 1 : 0));

export const taskDetails = (task) => (task.waits_for ? `waits for ${task.waits_for}` : task.reason);

function tasksCard(job, state, measured) {
  const usage = new Map(useTasks().map((task) => [task.task, task]));
  const endpoints = job.health.service ? useItems("/v1/services", 5000).flatMap((service) => service.endpoints) : [];
  const details = (task) => {
    // The node's own ports, if it chose them, or else those inside the task.
    const ports = measured?.tasks.find(({ index }) => index === task.index)?.ports ?? endpoints.find((it) => it.task === task.id)?.ports;
    const rate = task.progress?.per_second;
    return join([taskDetails(task), ports?.length && `port ${ports.join(", ")}`, slowdown(usage.get(task.id)), rate && `${rate.toPrecision(3)} units/s`]);
  };
  const tasks = job.tasks.filter((task) => !state || task.state === state).sort((a, b) => (b.state === "failed") - (a.state === "failed"));
  const states = Object.keys(LEVELS).filter((name) => job[name]).map((name) => [name, `${name} (${job[name]})`]);
  return card("Tasks", choice("state", "Filter by state", [["", "All states"], ...states]), table(tasks, {
    Task: (task) => link(href(`task/${task.id}`), `${jobLabel(job)}.${task.index}`),
    State: (task) => taskBadge(job, task),
    Details: details,
    Node: (task) => nodeLink(task.node),
    Duration: (task) => task.state !== "pending" && task.started_at_ms && duration(Math.max(0, (task.ended_at_ms ?? Date.now()) - task.started_at_ms)),
    Restarts: (task) => retries(task) + task.moves,
    ...usageColumns((task) => usage.get(task.id)),
    "": (task) => h("div", { class: "actions" }, taskActions(job, task)),
  }, { key: (task) => task.id, empty: state ? `No task is ${state}.` : "The job has no tasks at present." }));
}

function runsCard(job) {
  const runs = use("/v1/jobs")?.items.filter(({ run_of: of, project }) => of && (of.job === job.id || (of.name && of.name === job.name && project === job.project)));
  return card("Runs", null, table(runs, {
    Run: (run) => link(href(`job/${run.id}`), jobLabel(run)),
    Health: healthBadge,
    Details: (run) => run.health.reason,
    Started: (run) => since(run.run_of.at_ms),
    "": (run) => h("div", { class: "actions" }, link(logsAddress(run), "Logs", { class: "button" })),
  }, { key: (run) => run.id, empty: "The job history has no run of this schedule." }));
}

function summary(job, query) {
  const { spec } = job;
  const measured = job.running || job.target ? use(path`/v1/jobs/${job.id}/performance`) : undefined;
  const listed = job.schedule && useItems("/v1/jobs").find(({ id }) => id === job.id);
  const nodes = job.tasks.filter((task) => task.state === "running").map((task) => task.node);
  return [
    job.schedule ? runsCard(job) : tasksCard(job, query.state, measured),
    card("Details", null, h("div", { class: "body" }, facts([
      ["Address", job.health.service && isOpen(job) && addresses(job, nodes, 20)],
      ["Schedule", spec.schedule && h("code", {}, join([spec.schedule, spec.time_zone], " "))],
      ["Last run", listed && lastRun(listed)],
      ["Next run", job.schedule && isOpen(job) && nextRun(job)],
      ["Run of", job.run_of && link(href(`job/${job.run_of.job}`), job.run_of.name || job.run_of.job)],
      ["Project", job.project && link(href(`project/${job.project}`), job.project)],
      ["Image", spec.image],
      ["Command", spec.command?.length && h("code", {}, spec.command.map((word) => (/^[^\s"']+$/.test(word) ? word : JSON.stringify(word))).join(" "))],
      ["Volumes", spec.volumes?.join(", ")],
      ["Tasks", !job.health.service && taskCounts(job)],
      ...sharingFacts(spec),
      ["Submitted", ago(job.submitted_at_ms)],
      ["Replaces", job.update && link(href(`job/${job.update.replaces}`), "the previous version")],
      ["ID", job.id],
    ]))),
    measured && performanceCard(measured),
  ];
}

/** Explains the job's health, and links to the next thing to look at. */
function callout(job, query) {
  const { state, level, reason } = job.health;
  if (state === "replaced") {
    const current = useItems("/v1/jobs").find((it) => it.name === job.name && it.project === job.project && it.health.state !== "replaced");
    return h("p", { class: "callout idle" }, h("span", {}, join(["This is not the current version", reason], ": ")),
      current && link(href(`job/${current.id}`), "Current version", { class: "button" }));
  }
  const hasCrashed = query.tab !== "logs" && (state === "crash-looping" || state === "failed");
  return reason && h("p", { class: `callout ${level}` }, h("span", {}, reason),
    hasCrashed && link(logsAddress(job), state === "failed" ? "Logs" : "Crash log", { class: "button" }),
    state === "updating" && link(href(`job/${job.update.replaces}`), "Previous version", { class: "button" }));
}

export function jobView(id, query) {
  const job = use(path`/v1/jobs/${id}`);
  if (!job) return undefined;
  job.tasks ??= [];
  return [
    heading(jobLabel(job), healthBadge(job), Object.values(jobActions(job))),
    callout(job, query),
    tabs({
      Summary: () => summary(job, query),
      ...(!job.schedule && {
        Logs: () => logs(job, query.task, true),
        Usage: () => usageCard(path`/v1/jobs/${job.id}/usage`, "They are sums over the tasks of all versions. Requests are those through an ingress."),
      }),
      Events: () => card(null, null, eventList(useEvents(EVENT_RANGE, job.id))),
      Definition: () => card(null, null, listing(use(path`/v1/jobs/${job.id}/file`, 10_000)?.text.trimEnd() ?? "")),
    }),
  ];
}
