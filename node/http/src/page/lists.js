// The lists of jobs, schedules and volumes.

import { isOpen, jobActions } from "./actions.js";
import { path } from "./api.js";
import { h } from "./dom.js";
import { ago, count, groupBy, jobLabel, join, label, span, taskLabel, time } from "./format.js";
import { targetState } from "./performance.js";
import { href } from "./route.js";
import { use, useTasks } from "./store.js";
import { badge, card, choice, heading, link, matches, nodeLink, ranked, search, since, size, table } from "./widgets.js";

/** The level of each state of a task, and of each result of a run. */
export const LEVELS = { pending: "busy", starting: "busy", running: "ok", succeeded: "ok", failed: "error", stopped: "idle" };

export const healthBadge = ({ health }) => badge(health.level, health.label);
const jobLink = (job) => link(href(`job/${job.id}`), jobLabel(job));

/** The address of a job's logs. For a crash loop it is that of the attempt that crashed. */
export const logsAddress = (job) => href(`job/${job.id}`, { tab: "logs", previous: job.health.state === "crash-looping" && "1" });

export const taskCounts = (job) => join(Object.keys(LEVELS).map((state) => job[state] && `${job[state]} ${state}`));

/** The reason for a job's health, or else its next run, target or progress. */
export function jobDetails(job) {
  const next = isOpen(job) && job.schedule?.next_at_ms[0];
  const text = job.health.reason || (next && `next run ${time(next)}`) || targetState(job.target) || (!job.health.service && job.count > 1 && taskCounts(job));
  return text && h("span", { title: text }, text);
}

const kind = (job) => (job.schedule ? "schedule" : job.health.service ? "service" : job.run_of ? "scheduled run" : "batch");

/** A menu that filters by `valueOf`, with the number of jobs for each value. */
function filter(name, all, jobs, valueOf) {
  const options = [...groupBy(jobs, valueOf)].filter(([value]) => value).map(([value, members]) => [value, `${value} (${members.length})`]);
  return choice(name, `Filter by ${name}`, [["", all], ...options.sort()]);
}

export function jobsView(_, { state, project, type }) {
  const all = use("/v1/jobs")?.items;
  const current = all?.filter((job) => (state ? job.health.state === state : job.health.state !== "replaced"));
  const jobs = matches(current?.filter((job) => (!project || job.project === project) && (!type || kind(job) === type)), (job) => `${jobLabel(job)} ${job.id}`);
  jobs?.sort((a, b) => isOpen(b) - isOpen(a));
  const listed = all?.filter((job) => job.health.state !== "replaced") ?? [];
  return [heading("Jobs"), card(null, [
    search(),
    filter("state", "All states", all ?? [], (job) => job.health.state),
    filter("project", "All projects", listed, (job) => job.project),
    filter("type", "All types", listed, kind),
  ], table(jobs, {
    Job: jobLink,
    Health: healthBadge,
    Details: jobDetails,
    Type: kind,
    Restarts: (job) => job.retries,
    Submitted: (job) => since(job.submitted_at_ms),
  }, { key: (job) => job.id, row: (job) => ({ "data-job": job.id }), empty: all?.length ? "No job matches the filters." : "There are no jobs yet." }))];
}

/** The result of a scheduled job's last run, with a link to that run. */
export function lastRun({ schedule: { last_run: run } }) {
  if (!run) return "none yet";
  const state = run.active ? badge("busy", "running") : badge(LEVELS[run.result] ?? "idle", run.result);
  return [state, " ", link(href(`job/${run.jobs[0]}`), since(run.at_ms))];
}

export const nextRun = ({ schedule: { next_at_ms: [at] } }) => at && ranked(at, `${time(at)}, in ${span(Math.max(1000, at - Date.now()))}`);

export function schedulesView() {
  const jobs = use("/v1/jobs")?.items.filter((job) => job.schedule && isOpen(job) && job.health.state !== "replaced");
  const schedule = (job) => {
    const spec = use(path`/v1/jobs/${job.id}?tasks=false`, Infinity)?.spec;
    return spec && h("code", {}, join([spec.schedule, spec.time_zone], " "));
  };
  return [heading("Schedules"), card(null, search(), table(matches(jobs, jobLabel), {
    Job: jobLink,
    Schedule: schedule,
    "Last run": lastRun,
    "Next run": nextRun,
    "": (job) => h("div", { class: "actions" }, jobActions(job).trigger),
  }, { key: (job) => job.id, empty: jobs?.length ? "No schedule matches the filter." : "No job has a schedule. Add the key “schedule” to a job file to run it periodically." }))];
}

/** The level and the text of a volume's state. */
function volumeState(volume) {
  if (volume.node_state !== "alive") return ["error", "node unreachable"];
  if (volume.unavailable) return ["error", "unavailable"];
  if (volume.overdue) return ["warning", "copy overdue"];
  return volume.last_error ? ["warning", "copy failed"] : ["ok", "available"];
}

export function volumesView() {
  const volumes = use("/v1/volumes/status", 5000)?.items;
  const tasks = new Map(useTasks().map((task) => [task.task, task]));
  // Measuring a volume reads its directory tree, so it is done rarely.
  const detail = (volume) => volume.node_state === "alive" && use(path`/v1/volumes/${volume.name}/inspect`, 60_000);
  const list = (items) => items?.length && h("span", { class: "list" }, items.map((item) => h("span", {}, item)));
  return [heading("Volumes"), card(null, search(), table(matches(volumes, ({ name }) => name), {
    Volume: ({ name }) => name,
    State: (volume) => badge(...volumeState(volume)),
    Details: (volume) => join([volume.unavailable, volume.last_error, volume.leftovers.length && count(volume.leftovers.length, "leftover")], "; "),
    Node: ({ node }) => nodeLink(node),
    Size: (volume) => detail(volume)?.size !== undefined && size(detail(volume).size),
    "Used by": (volume) => list(detail(volume)?.tasks?.map((user) => link(href(`task/${user.task}`), taskLabel(tasks.get(user.task) ?? user)))),
    Copies: ({ copies, wanted_copies: wanted }) => list(copies.map((copy) => `${label(copy.node)}, ${ago(copy.taken_at_ms)}`)) || (wanted ? `0 of ${wanted}` : "none"),
  }, { key: ({ name }) => name, empty: volumes?.length ? "No volume matches the filter." : "There are no named volumes. A job creates one on first use." }))];
}
