// The deploy view: edit a file, see its plan, and apply it.

import { isLost, path, query, stream } from "./api.js";
import { difference, editor, showLine } from "./code.js";
import { h } from "./dom.js";
import { label } from "./format.js";
import { href } from "./route.js";
import { changed, draw, keep, refresh, use, useNodes } from "./store.js";
import { beforeApply, beforePlan, checkDrift, rebase, useRisks, useStored } from "./stored.js";
import { badge, button, card, failure, heading, link, loading, note, table } from "./widgets.js";

/** Maximum size of a file to open, in bytes. */
const MAX_FILE_SIZE = 256 * 1024;
/** Maximum number of progress messages shown. */
const MAX_MESSAGES = 200;
/** A message about a line of a YAML or TOML file. */
const PLACE = /^file:(?: line | TOML parse error at line )?(\d+)(?:, column \d+\n(?:.*\|.*\n)*|: *)(.*)/gm;
const ACTION_LEVELS = { new: "ok", changed: "busy", removed: "error" };
const OUTCOMES = { new: "submitted", removed: "stopped" };
const EXAMPLE = `Paste a Compose file, a TOML job file
or Kubernetes manifests. For example:

services:
  web:
    image: nginx
    ports: ["8080:80"]
    restart: always`;

/** The drafts by the edited project or job. They survive a change of view, but are not stored: files may contain secrets. */
const drafts = new Map();

/** Changes the request, which outdates its plan. */
function edit(draft, changes) {
  Object.assign(draft, { request: { ...draft.request, ...changes }, isEdited: true, plan: undefined, progress: undefined, error: undefined });
  draw();
}

/** The errors and warnings of a draft that name a line, by its number. */
function marks({ plan, error }) {
  const located = (level, texts = []) => texts.flatMap((text) => [...text.matchAll(PLACE)]).map(([, line, text]) => [line, { level, text: text.replaceAll("`", "") }]);
  return Object.fromEntries([...located("warning", plan?.warnings), ...located("error", error && [error.message])]);
}

/** Runs `work` with the request, while the form is locked. */
async function run(draft, work) {
  const { text, project, on, prune, ignore } = draft.request;
  Object.assign(draft, { isBusy: true, error: undefined });
  draw();
  document.getElementById("outcome").focus();
  await work({ text, project: project?.trim() || undefined, on: on || undefined, prune, ignore }).catch((error) => { draft.error = error; });
  draft.isBusy = false;
  draw();
  const [line] = Object.keys(marks({ error: draft.error }));
  if (line) showLine(Number(line));
}

const plan = (draft) => run(draft, async (body) => {
  Object.assign(draft, { plan: undefined, progress: undefined, isAccepted: false });
  if (draft.revision) await beforePlan(draft);
  draft.plan = await query("/v1/plan", { method: "POST", body });
});

const isDone = (draft) => draft.progress.at(-1)?.kind === "done";

const apply = (draft) => run(draft, async (body) => {
  if (draft.revision) await beforeApply(draft);
  draft.progress = [];
  await stream("/v1/apply", { method: "POST", body }, (event) => {
    draft.progress = [...draft.progress, event].slice(-MAX_MESSAGES);
    changed();
  }).catch((error) => isLost(error) || Promise.reject(error)).finally(async () => {
    // Without this, the next plan warns of the new revision.
    if (draft.revision) await rebase(draft).catch(() => {});
    refresh();
  });
  draft.isEdited = !isDone(draft);
});

async function open(draft, input) {
  const [file] = input.files;
  if (file.size <= MAX_FILE_SIZE) edit(draft, { text: await file.text() });
  else draft.error = new Error(`${file.name} is larger than 256 KiB. Choose a Compose or job file.`);
  input.value = "";
  draw();
}

function form(draft, isOneJob) {
  const { request, isBusy } = draft;
  const bind = (name) => ({ name, oninput: ({ target }) => edit(draft, { [name]: target.type === "checkbox" ? target.checked : target.value }) });
  const submit = (event) => {
    event.preventDefault();
    plan(draft);
  };
  return h("form", { class: "card", onsubmit: submit },
    h("div", { class: "tools" }, h("h2", {}, draft.revision ? `File of revision ${draft.revision.revision}` : "File"),
      draft.isEdited && draft.original.text && button("Discard edits", () => { drafts.delete(draft.key); draw(); }, { disabled: isBusy }),
      h("label", { class: "button" }, "Open file…", h("input", { type: "file", class: "unseen", disabled: isBusy, onchange: ({ target }) => open(draft, target) }))),
    editor({ ...bind("text"), value: request.text, readonly: isBusy, required: true, placeholder: EXAMPLE }, marks(draft)),
    h("div", { class: "tools" },
      !isOneJob && [
        !draft.revision && h("label", {}, "Project", h("input", { ...bind("project"), value: request.project ?? "", readonly: isBusy, placeholder: "from the file", size: 12 })),
        h("label", {}, "Node", h("select", { ...bind("on"), disabled: isBusy }, h("option", { value: "" }, "any"),
          useNodes().map(label).map((name) => h("option", { key: name, selected: name === request.on }, name)))),
        h("label", {}, h("input", { ...bind("prune"), type: "checkbox", checked: request.prune, disabled: isBusy }), "Stop the project's jobs that are not in the file"),
      ],
      h("div", { class: "actions" }, h("button", { class: !draft.plan && "primary", disabled: isBusy }, "Plan"))));
}

function planCard(draft, risks) {
  const { project, changes, warnings, steps, quotas = [] } = draft.plan;
  const stops = steps.some((step) => step.action === "removed");
  const isAccepted = draft.isAccepted || !risks.length;
  const accept = ({ target }) => {
    draft.isAccepted = target.checked;
    draw();
  };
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
      changes && risks.length && h("label", {}, h("input", { type: "checkbox", checked: isAccepted, onchange: accept }), "Also apply the changes that are not my edits"),
      h("div", { class: "actions" }, changes && button("Apply", () => apply(draft), { class: stops ? "primary danger" : "primary", disabled: !isAccepted || draft.isBusy }))));
}

function progressCard(draft) {
  const { progress, isBusy, error } = draft;
  const [level, state] = isBusy ? ["busy", "applying"] : error ? ["error", "failed"] : isDone(draft) ? ["ok", "applied"] : ["warning", "connection lost"];
  const line = ({ kind, text, applied }) => text && h("li", { class: kind === "warning" && "warning" },
    applied ? h("span", {}, link(href(`job/${applied.job}`), applied.name || applied.job), ` ${OUTCOMES[applied.action] ?? applied.action}`) : text);
  return card("Progress", [badge(level, state), draft.plan.project && link(href(`project/${draft.plan.project}`), "Revisions", { class: "button" }), link(href(""), "Go to overview", { class: "button" })],
    h("ol", { class: "events body", "aria-live": "polite" }, progress.map(line)),
    level === "warning" && h("p", { class: "callout warning" }, "A deployment that has started continues without the browser. The overview shows its result."));
}

/** The start of a draft: a project's stored file, one job as a job file, or nothing. `undefined` while it loads. */
function useOrigin(project, job) {
  if (project) return useStored(project);
  const text = job ? use(path`/v1/jobs/${job}/file`, Infinity)?.text : "";
  return text === undefined ? undefined : { request: { text, prune: false } };
}

export function deployView(_, { job = "", project: asked }) {
  // A job is edited in its project's file, if that was stored.
  const declared = asked && job && use(path`/v1/projects/${asked}/declared`);
  if (asked && job && !declared) return loading();
  const project = (!job || declared?.has_source) && asked;
  const key = project ? `project ${project}` : job;
  const title = heading(project ? `Edit ${project}` : job ? "Edit job" : "Deploy", null, project && job && link(href("deploy", { job }), "Edit only the job", { class: "button" }));
  if (!drafts.has(key)) {
    const origin = useOrigin(project, job);
    if (!origin?.request) return [title, failure(origin?.error) ?? loading()];
    drafts.set(key, { ...origin, key, original: origin.request, isBusy: false });
    if (project) checkDrift(drafts.get(key));
  }
  const draft = drafts.get(key);
  // Without unapplied edits, the next visit reads the file again.
  keep(`draft ${key}`, () => ({ close: () => key && !drafts.get(key)?.isEdited && drafts.delete(key) }));
  const risks = project && !draft.progress ? useRisks(draft) : [];
  const [original, text] = [draft.original.text, draft.request.text];
  return [
    title,
    job && !project && note("This is the job alone, as a job file. If the job has a project, applying the file makes it the project's stored file."),
    risks.map((content) => h("div", { class: "callout warning" }, content)),
    h("div", { key, class: "deploy" }, form(draft, job && !project), h("div", { id: "outcome", tabindex: -1 },
      draft.plan && planCard(draft, risks),
      draft.progress && progressCard(draft),
      failure(draft.error),
      !draft.plan && !draft.error && h("p", { class: "card empty" }, draft.isBusy ? "Planning…" : "Choose Plan to see what would change. Nothing changes until you apply the plan."),
      original && original !== text && card("Your edits", null, difference(original, text)))),
  ];
}
