// The deploy view: edit a file, see its plan, and apply it.

import { isLost, path, query, stream } from "./api.js";
import { h } from "./dom.js";
import { label } from "./format.js";
import { href } from "./route.js";
import { changed, draw, keep, refresh, use, useNodes } from "./store.js";
import { badge, button, card, failure, heading, link, note, table } from "./widgets.js";

/** Maximum size of a file to open, in bytes. */
const MAX_FILE_SIZE = 256 * 1024;
/** Maximum number of progress messages shown. */
const MAX_MESSAGES = 200;
const ACTION_LEVELS = { new: "ok", changed: "busy", removed: "error" };
const OUTCOMES = { new: "submitted", removed: "stopped" };
const EXAMPLE = `Paste a Compose file, a TOML job file
or Kubernetes manifests. For example:

services:
  web:
    image: nginx
    ports: ["8080:80"]
    restart: always`;

/** The drafts by the ID of the edited job. They survive a change of view, but are not stored: files may contain secrets. */
const drafts = new Map();

/** Changes the request, which outdates its plan. */
function edit(draft, changes) {
  Object.assign(draft, { request: { ...draft.request, ...changes }, isEdited: true, plan: undefined, progress: undefined, error: undefined });
  draw();
}

function selectLine(number) {
  const area = document.querySelector("textarea");
  if (!area) return;
  const lines = area.value.split("\n");
  const end = lines.slice(0, number).join("\n").length;
  area.focus();
  area.setSelectionRange(end - (lines[number - 1]?.length ?? 0), end);
  area.scrollTop = (area.scrollHeight * number) / lines.length - area.clientHeight / 2;
}

/** Runs `work` with the request, while the form is locked. */
async function run(draft, work) {
  const { text, project, on, prune } = draft.request;
  Object.assign(draft, { isBusy: true, error: undefined });
  draw();
  document.getElementById("outcome").focus();
  await work({ text, project: project?.trim() || undefined, on: on || undefined, prune }).catch((error) => { draft.error = error; });
  draft.isBusy = false;
  draw();
  const [, line] = draft.error?.message.match(/^file:(\d+)/) ?? [];
  if (line) selectLine(Number(line));
}

const plan = (draft) => run(draft, async (body) => {
  Object.assign(draft, { plan: undefined, progress: undefined });
  draft.plan = await query("/v1/plan", { method: "POST", body });
});

const isDone = (draft) => draft.progress.at(-1)?.kind === "done";

const apply = (draft) => run(draft, async (body) => {
  draft.progress = [];
  await stream("/v1/apply", { method: "POST", body }, (event) => {
    draft.progress = [...draft.progress, event].slice(-MAX_MESSAGES);
    changed();
  }).catch((error) => isLost(error) || Promise.reject(error)).finally(refresh);
  draft.isEdited = !isDone(draft);
});

async function open(draft, input) {
  const [file] = input.files;
  if (file.size <= MAX_FILE_SIZE) edit(draft, { text: await file.text() });
  else draft.error = new Error(`${file.name} is larger than 256 KiB. Choose a Compose or job file.`);
  input.value = "";
  draw();
}

function editor(draft, isOneJob) {
  const { request, isBusy } = draft;
  const bind = (name) => ({ name, oninput: ({ target }) => edit(draft, { [name]: target.type === "checkbox" ? target.checked : target.value }) });
  const submit = (event) => {
    event.preventDefault();
    plan(draft);
  };
  return h("form", { class: "card", onsubmit: submit },
    h("div", { class: "tools" }, h("h2", {}, "File"),
      h("label", { class: "button" }, "Open file…", h("input", { type: "file", class: "unseen", disabled: isBusy, onchange: ({ target }) => open(draft, target) }))),
    h("textarea", { ...bind("text"), value: request.text, readonly: isBusy, required: true, placeholder: EXAMPLE, "aria-label": "File", spellcheck: "false", autocapitalize: "off", wrap: "off" }),
    h("div", { class: "tools" },
      !isOneJob && [
        h("label", {}, "Project", h("input", { ...bind("project"), value: request.project ?? "", readonly: isBusy, placeholder: "from the file", size: 12 })),
        h("label", {}, "Node", h("select", { ...bind("on"), disabled: isBusy }, h("option", { value: "" }, "any"),
          useNodes().map(label).map((name) => h("option", { key: name, selected: name === request.on }, name)))),
        h("label", {}, h("input", { ...bind("prune"), type: "checkbox", checked: request.prune, disabled: isBusy }), "Stop the project's jobs that are not in the file"),
      ],
      h("div", { class: "actions" }, h("button", { class: !draft.plan && "primary", disabled: isBusy }, "Plan"))));
}

function planCard(draft) {
  const { project, changes, warnings, steps, quotas = [] } = draft.plan;
  const stops = steps.some((step) => step.action === "removed");
  return card(project ? `Plan for project ${project}` : "Plan", null,
    [...warnings, ...quotas].map((text, at) => h("p", { class: `callout ${at < warnings.length ? "warning" : "idle"}` }, text)),
    table(steps.map((step, at) => ({ ...step, at })), {
      Job: (step) => (step.job ? link(href(`job/${step.job}`), step.name || step.job) : step.name || "(no name)"),
      Action: (step) => badge(ACTION_LEVELS[step.action] ?? "idle", step.action),
      Changes: (step) => h("div", {},
        step.action === "kept" ? "not in the file" : step.description.replace(new RegExp(`^${step.action}[:;,]? ?`), ""),
        ...(step.differences ?? []).map((it) => h("div", {}, h("code", {}, `${it.key}: ${it.old} → ${it.new}`)))),
    }, { key: (step) => step.at, isPaged: false, empty: "The file has no jobs." }),
    !draft.progress && h("div", { class: "tools" }, !changes && note("The cluster already matches this file."),
      h("div", { class: "actions" }, changes && button("Apply", () => apply(draft), { class: stops ? "primary danger" : "primary" }))));
}

function progressCard(draft) {
  const { progress, isBusy, error } = draft;
  const [level, state] = isBusy ? ["busy", "applying"] : error ? ["error", "failed"] : isDone(draft) ? ["ok", "applied"] : ["warning", "connection lost"];
  const line = ({ kind, text, applied }) => text && h("li", { class: kind === "warning" && "warning" },
    applied ? h("span", {}, link(href(`job/${applied.job}`), applied.name || applied.job), ` ${OUTCOMES[applied.action] ?? applied.action}`) : text);
  return card("Progress", [badge(level, state), link(href(""), "Go to overview", { class: "button" })],
    h("ol", { class: "events body", "aria-live": "polite" }, progress.map(line)),
    level === "warning" && h("p", { class: "callout warning" }, "A deployment that has started continues without the browser. The overview shows its result."));
}

export function deployView(_, { job = "" }) {
  if (!drafts.has(job)) {
    const text = job ? use(path`/v1/jobs/${job}/file`, Infinity)?.text : "";
    if (text === undefined) return heading("Edit job");
    drafts.set(job, { request: { text, prune: false }, isBusy: false });
  }
  const draft = drafts.get(job);
  // Without unapplied edits, the next visit reads the job's file again.
  keep(`draft ${job}`, () => ({ close: () => job && !draft.isEdited && drafts.delete(job) }));
  return [heading(job ? "Edit job" : "Deploy"), h("div", { key: job, class: "deploy" }, editor(draft, job), h("div", { id: "outcome", tabindex: -1 },
    draft.plan && planCard(draft),
    draft.progress && progressCard(draft),
    failure(draft.error),
    !draft.plan && !draft.error && h("p", { class: "card empty" }, draft.isBusy ? "Planning…" : "Choose Plan to see what would change. Nothing changes until you apply the plan.")))];
}
