// Editing a project's stored file. The daemon has only its text, and not the variables, options and local files with
// which it was applied. So the unedited text is planned first, and whatever that would change is shown as a risk.

import { path, query } from "./api.js";
import { h } from "./dom.js";
import { join, time } from "./format.js";
import { useRevisions, useSource } from "./project.js";
import { changed } from "./store.js";

/** Returns the `request` for the latest `revision`, or else the `error` that prevents editing. `undefined` while it loads. */
export function useStored(project) {
  const revisions = useRevisions(project);
  const refusal = (message) => ({ error: { message, remedy: "edit the original files, and run `starling apply`" } });
  if (!revisions) return undefined;
  if (!revisions.length) return refusal(`project ${project} has no stored file`);
  const { data, error } = useSource(project, revisions.at(-1));
  if (error) return refusal(error.message);
  if (!data) return undefined;
  if (data.items.length !== 1) return refusal(`the project was applied from several files (${join(data.items.map(({ name }) => name))}), and the editor applies only one`);
  const [{ text, context }] = data.items;
  return { revision: revisions.at(-1), request: { text, project, on: context?.on, ignore: context?.ignore, prune: false } };
}

/** Sets the draft's `drift`: the ways in which the unedited file differs from the cluster. */
export async function checkDrift(draft) {
  const values = (step) => step.differences?.map((it) => `${it.key}: ${it.old} → ${it.new}`) ?? [];
  const describe = (step) => `${step.name}: ${{ new: "not running", kept: "running, but not in the file" }[step.action] ?? (join(values(step)) || step.description)}`;
  try {
    const { steps, quotas = [] } = await query("/v1/plan", { method: "POST", body: draft.original });
    draft.drift = [...steps.filter((step) => step.action !== "unchanged").map(describe), ...quotas];
  } catch (error) {
    draft.drift = error.message.split("\n");
  }
  changed();
}

/** The reasons why applying a draft may change more than its edits. A new revision also discards its plan. */
export function useRisks(draft) {
  const { revision, drift } = draft;
  const latest = useRevisions(draft.request.project)?.at(-1);
  if (!draft.isBusy && latest?.at_ms > draft.planned) draft.plan = undefined;
  return [
    drift?.length && [
      "The stored file alone does not give what is running. It may have been applied with variables, options or other files, or the jobs were changed since.",
      h("ul", {}, drift.map((text) => h("li", {}, text))),
    ],
    latest?.commit && "The file is from a repository. If the project still follows it, its next commit replaces your changes.",
    latest?.at_ms > revision.at_ms && `${latest.author} applied revision ${latest.revision} at ${time(latest.at_ms)}. This text is based on revision ${revision.revision}, and would undo that.`,
  ].filter(Boolean);
}

const latestRevision = async ({ request }) => (await query(path`/v1/projects/${request.project}/history`)).items.at(-1);

/** Notes the state of the project on which a plan builds. */
export async function beforePlan(draft) {
  draft.planned = (await latestRevision(draft)).at_ms;
  await checkDrift(draft);
}

/** Fails if the project has got a revision since the plan. */
export async function beforeApply(draft) {
  const latest = await latestRevision(draft);
  if (latest.at_ms > draft.planned) throw new Error(`${latest.author} has just applied revision ${latest.revision}, so nothing was changed.`);
}

/** Bases further edits on the latest revision, if that has the draft's text. */
export async function rebase(draft) {
  const revision = await latestRevision(draft);
  const { items } = await query(path`/v1/projects/${draft.request.project}/source?revision=${revision.revision}`);
  if (items.length === 1 && items[0].text === draft.request.text) Object.assign(draft, { revision, original: draft.request, drift: [] });
}
