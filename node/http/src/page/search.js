// The search box in the header, and its results.

import { isOpen } from "./actions.js";
import { h } from "./dom.js";
import { jobLabel, label } from "./format.js";
import { healthBadge } from "./lists.js";
import { nodeBadge } from "./node.js";
import { go, href, route, setQuery } from "./route.js";
import { isListed } from "./secrets.js";
import { isAdmin, mayChange, resource } from "./store.js";
import { card, heading, link, table } from "./widgets.js";

export function searchBox() {
  const { view, query } = route();
  const oninput = ({ target }) => (view === "search" ? setQuery({ q: target.value }, true) : go("search", { q: target.value }));
  const onkeydown = ({ key }) => key === "Enter" && document.querySelector("main tbody a")?.click();
  return h("input", { type: "search", name: "q", placeholder: "Search (/)", "aria-label": "Search the cluster", value: (view === "search" && query.q) || "", oninput, onkeydown });
}

export function searchView(_, { q = "" }) {
  const requests = [];
  const items = (url, isAllowed = true) => (isAllowed && requests[requests.push(resource(url, 10_000)) - 1].data?.items) || [];
  // Jobs are listed newest first. A finished one with a newer namesake is found only by its ID.
  const jobs = items("/v1/jobs").filter((job) => job.health.state !== "replaced");
  const newest = new Map(jobs.toReversed().map((job) => [jobLabel(job), job]));
  const all = [
    ...[...new Set(jobs.map((job) => job.project))].filter(Boolean).map((name) => ({ type: "project", name, to: href(`project/${name}`) })),
    ...items("/v1/nodes").filter((node) => node.state !== "left").map((node) => ({ type: "node", name: label(node), id: node.id, to: href(`node/${node.id}`), state: nodeBadge(node) })),
    ...jobs.filter((job) => isOpen(job) || newest.get(jobLabel(job)) === job || job.id === q).map((job) => ({ type: "job", name: jobLabel(job), id: job.id, to: href(`job/${job.id}`), state: healthBadge(job) })),
    ...items("/v1/volumes").map(({ name }) => ({ type: "volume", name, to: href("volumes", { name }) })),
    ...items("/v1/secrets", mayChange()).filter((it) => it.latest && isListed(it)).map(jobLabel).map((name) => ({ type: "secret", name, to: href("secrets", { name }) })),
    ...items("/v1/users", isAdmin()).map(({ name }) => ({ type: "user", name, to: href("users", { name }) })),
  ];
  const words = q.toLowerCase().split(" ").filter(Boolean);
  const found = all.filter(({ type, name, id }) => words.every((word) => name.toLowerCase().includes(word) || type === word || (word.length > 3 && id?.startsWith(word))));
  const isLoading = requests.some((it) => !it.data && !it.error);
  return [heading("Search"), card(null, null, table(!found.length && isLoading ? undefined : found, {
    Name: ({ name, to }) => link(to, name),
    State: ({ state }) => state,
    Type: ({ type }) => type,
  }, { key: ({ to }) => to, empty: "No project, node, job, volume, secret or user has such a name or ID." }))];
}
