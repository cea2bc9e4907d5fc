// The project view: its revisions, their files and differences, and rollback.

import { action, takeDown } from "./actions.js";
import { path, post } from "./api.js";
import { difference, listing } from "./code.js";
import { h } from "./dom.js";
import { join } from "./format.js";
import { href, setQuery } from "./route.js";
import { attempt, mayChange, use } from "./store.js";
import { badge, card, choice, failure, heading, link, loading, note, since, table, toggle } from "./widgets.js";

const RESULT_LEVELS = { applied: "ok", updating: "busy", pending: "busy", failed: "error" };

/** The revisions of a project, oldest first, or `undefined` before they are known. */
export function useRevisions(name) {
  const declared = use(path`/v1/projects/${name}/declared`);
  return declared && (declared.revised_ms ? use(path`/v1/projects/${name}/history`)?.items : []);
}

/** The request for the files of a revision. */
export const useSource = (name, { revision }) => attempt(path`/v1/projects/${name}/source?revision=${revision}`, Infinity);

/** A pasted file has no name of its own, so a single file is compared with the other whatever their names. */
const joined = (files) => files.map(({ name, text }) => (files.length > 1 ? `# ==> ${name} <==\n${text}` : text)).join("\n");

function rollBack(name, { revision }) {
  const question = `The services and schedules get their images and counts of revision ${revision}. Those that it lacks are stopped. Volumes keep their data.`;
  return action("Roll back", `${name} to revision ${revision}`, { question, danger: true }, async () => {
    const { warnings = [] } = await post(path`/v1/projects/${name}/rollback`, { revision });
    setQuery({ revision: "", against: "" });
    return join([`Rolling ${name} back to revision ${revision}`, ...warnings], "; ");
  });
}

function filesCard(name, revisions, query) {
  const find = (number) => revisions.find(({ revision }) => String(revision) === number);
  const shown = find(query.revision) ?? revisions.at(-1);
  const others = revisions.filter((it) => it !== shown);
  const base = !query.whole && (others.includes(find(query.against)) ? find(query.against) : others.findLast((it) => it.revision < shown.revision));
  const sources = [base, shown].filter(Boolean).map((it) => useSource(name, it));
  const content = () => {
    const texts = sources.map(({ data }) => joined(data.items));
    if (!base) return listing(texts[0].replace(/\n$/, ""));
    return texts[0] !== texts[1] ? difference(...texts)
      : h("p", { class: "empty" }, "The files are equal. Variables, options, images and other files are not stored, and may differ.");
  };
  const options = others.map(({ revision }) => [String(revision), `Changes from revision ${revision}`]).reverse();
  return card(`Revision ${shown.revision}`, others.length && [
    !query.whole && choice("against", "Compare with", base ? options : [["", "Compare with…"], ...options], base ? String(base.revision) : ""),
    toggle("whole", "Whole file"),
  ], failure(sources.find((it) => it.error)?.error) ?? (sources.every((it) => it.data) ? content() : loading()));
}

export function projectView(name, query) {
  const jobs = link(href("jobs", { project: name }), "Jobs", { class: "button" });
  if (!mayChange(name)) return [heading(name, null, jobs), note("Only admins and the project's deployers can read its files and revisions.")];
  const revisions = useRevisions(name);
  const latest = revisions?.at(-1);
  const chosen = Number(query.revision ?? latest?.revision);
  return [
    heading(name, null, jobs, latest && link(href("deploy", { project: name }), "Edit", { class: "button" }), takeDown(name)),
    card("Revisions", null, table(revisions?.toReversed(), {
      Revision: ({ revision }) => link(href(`project/${name}`, { sort: query.sort, revision }), `Revision ${revision}`, { "aria-current": revision === chosen && "true" }),
      State: ({ result }) => badge(RESULT_LEVELS[result] ?? "idle", result),
      Details: (it) => join([it.restores && `rollback to revision ${it.restores}`, it.commit && `commit ${it.commit.slice(0, 12)}`, it.reason,
        ...(it.warnings ?? []).map((text) => `warning: ${text}`)], "; "),
      Changed: ({ changed }) => join(changed) || "nothing",
      By: ({ author }) => author,
      Time: (it) => since(it.at_ms),
      "": (it) => it !== latest && h("div", { class: "actions" }, rollBack(name, it)),
    }, { key: ({ revision }) => revision, empty: "The project has no revision. Deploying a file with services or schedules records one." })),
    latest && filesCard(name, revisions, query),
  ];
}
