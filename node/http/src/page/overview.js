// The first screen: problems, then each project with its services, then the nodes.

import { isOpen, jobActions, takeDown } from "./actions.js";
import { addresses } from "./addresses.js";
import { h } from "./dom.js";
import { count, groupBy, jobLabel, sum } from "./format.js";
import { cpu } from "./job.js";
import { healthBadge, jobDetails, logsAddress } from "./lists.js";
import { nodeCards } from "./node.js";
import { href, setQuery } from "./route.js";
import { use, useNodes, useTasks } from "./store.js";
import { button, link, loading, note, paged, size, table, withCode } from "./widgets.js";

/** Number of problems that are listed until the user asks for all. */
const LISTED_PROBLEMS = 4;
/** Maximum number of batch jobs listed. The jobs view has the rest. */
const LISTED_BATCH_JOBS = 10;

function problems(status, jobs, showAll) {
  const shown = status.problems.slice(0, showAll ? undefined : LISTED_PROBLEMS);
  const hidden = status.problems.length - shown.length + (status.more_problems ?? 0);
  const item = ({ level, text, job, node, volume }) => {
    const summary = job && jobs.find(({ id }) => id === job);
    const hasCrashed = ["crash-looping", "failed"].includes(summary?.health.state);
    const place = job ? `job/${job}` : node ? `node/${node}` : volume && "volumes";
    return h("li", { class: `callout ${level}` }, place ? link(href(place), withCode(text)) : h("span", {}, withCode(text)),
      hasCrashed && link(logsAddress(summary), summary.health.state === "failed" ? "Logs" : "Crash log", { class: "button" }));
  };
  return shown.length && [
    h("ul", { class: "problems", "aria-label": "Problems" }, shown.map(item)),
    hidden && (showAll ? note(`${count(hidden, "more problem")} not listed.`)
      : button(`Show ${count(hidden, "more problem")}`, () => setQuery({ problems: "all" }), { class: "more" })),
  ];
}

/** Returns the services, schedules, and unfinished or failed batch jobs to list, and the number of omitted batch jobs. */
function select(jobs, status) {
  const troubled = new Set(status.problems.map(({ job }) => job));
  const current = jobs.filter((job) => job.health.state !== "replaced");
  // The newest version of a stopped service stays until its whole project is down.
  const projects = new Set(current.filter((job) => job.project && isOpen(job)).map((job) => job.project));
  const versions = groupBy(current.filter((job) => job.health.service && projects.has(job.project)), jobLabel);
  const stopped = new Set([...versions.values()].filter((all) => !all.some(isOpen)).map(([newest]) => newest.id));
  const isShown = (job) => isOpen(job) || troubled.has(job.id) || stopped.has(job.id);
  const isLasting = (job) => job.health.service || job.schedule;
  const lasting = current.filter((job) => isLasting(job) && isShown(job));
  const batch = current.filter((job) => !isLasting(job) && isShown(job));
  batch.sort((a, b) => troubled.has(b.id) - troubled.has(a.id));
  lasting.sort((a, b) => b.health.service - a.health.service || jobLabel(a).localeCompare(jobLabel(b)));
  const shown = [...lasting, ...batch.slice(0, LISTED_BATCH_JOBS)];
  // Projects with services come first.
  const leading = new Set(lasting.map((job) => job.project));
  shown.sort((a, b) => leading.has(b.project) - leading.has(a.project) || !a.project - !b.project || (a.project ?? "").localeCompare(b.project ?? ""));
  return [shown, Math.max(0, batch.length - LISTED_BATCH_JOBS)];
}

function project(name, jobs, tasksByJob) {
  // During an update, the tasks of the previous version still serve.
  const tasks = (job) => [job.id, job.update?.replaces].flatMap((id) => tasksByJob.get(id) ?? []);
  const usage = (job, key, format) => tasks(job).some((task) => task[key] !== undefined) && format(sum(tasks(job), key));
  const controls = (job) => {
    const { start, trigger, scale } = jobActions(job);
    return h("div", { class: "actions" }, start || trigger || scale, !job.schedule && link(logsAddress(job), "Logs", { class: "button" }));
  };
  return h("section", { key: name, class: "card project" }, table(jobs, {
    Name: (job) => link(href(`job/${job.id}`), job.name || job.id),
    Health: healthBadge,
    Details: jobDetails,
    Address: (job) => job.health.service && isOpen(job) && addresses(job, tasks(job).map((task) => task.node), 2),
    CPU: (job) => usage(job, "cpu_millis", cpu),
    Memory: (job) => usage(job, "memory", size),
    "": controls,
  }, {
    key: (job) => job.id,
    row: (job) => ({ "data-job": job.id }),
    isPaged: false,
    corners: {
      Name: h("h2", {}, name ? link(href(`project/${name}`), name) : "No project"),
      "": name && jobs.some(isOpen) && h("div", { class: "actions" }, takeDown(name)),
    },
  }));
}

export function overview(_, query) {
  const [status, jobs] = [use("/v1/status"), use("/v1/jobs")?.items];
  const [nodes, tasks] = [useNodes(), useTasks()];
  const title = h("h1", { class: "unseen" }, "Overview");
  if (!status || !jobs) return [title, loading()];
  const [selected, others] = select(jobs, status);
  const [shown, pager] = paged(selected);
  const tasksByJob = groupBy(tasks, ({ task }) => task.split(".")[0]);
  return [
    title,
    problems(status, jobs, query.problems),
    [...groupBy(shown, (job) => job.project ?? "")].map(([name, members]) => project(name, members, tasksByJob)),
    pager,
    others && note(link(href("jobs"), `${count(others, "more batch job")}`)),
    !shown.length && h("p", { class: "card empty" }, "Nothing is running. ", link(href("deploy"), "Deploy a Compose or job file"),
      jobs.length && [", or find stopped and finished jobs under ", link(href("jobs"), "Jobs")], "."),
    h("h2", {}, "Nodes"),
    nodeCards(nodes, tasks),
  ];
}
