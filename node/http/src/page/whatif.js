// The what-if view: single points of failure, and the simulated loss of each node and zone.

import { h } from "./dom.js";
import { count, join, span } from "./format.js";
import { href } from "./route.js";
import { changed, resource } from "./store.js";
import { badge, button, card, duration, facts, heading, link, moment, note, ranked, table, withCode } from "./widgets.js";

/** Formats a time with tenths of a second, because most recoveries take a few seconds. */
const delay = (ms) => ms !== null && ranked(ms, ms < 10_000 ? `${(ms / 1000).toFixed(1)}s` : span(ms));

const downText = ({ down }) => join(down.map(({ job, running, wanted }) => (running ? `${job} (${wanted - running} of ${wanted})` : job)));

function details(loss) {
  const part = (items, columns) => items.length && table(items, columns, { key: (item) => items.indexOf(item), isPaged: false });
  return card(`What if ${loss.event}`, null,
    h("div", { class: "body" }, facts([
      ["Detected after", delay(loss.detected_ms)],
      ["Recovered after", delay(loss.recovery_ms) || "no task starts"],
      ["Uncertain", join(loss.uncertain)],
    ])),
    part(loss.down, {
      "Stays down": ({ job }) => job,
      Running: ({ running, wanted }) => `${running} of ${wanted}`,
      Cause: ({ reason }) => withCode(reason),
    }),
    part(loss.moves, { Moves: ({ task }) => task, From: ({ from }) => from, To: ({ to }) => to, "Ready after": (move) => delay(move.ready_ms) }),
    part(loss.preempted, { Preempted: ({ task }) => task, Node: ({ node }) => node, Cause: ({ reason }) => reason }),
    part(loss.promoted, { Volume: ({ volume }) => volume, "Promoted on": ({ node }) => node, "Age of data": (copy) => duration(copy.age_ms) }));
}

export function whatifView(_, query) {
  const result = resource("/v1/whatif", Infinity);
  const { data, error } = result;
  const isRunning = result.isRepeating === result.ended && Boolean(result.ended);
  const repeat = () => {
    result.isRepeating = result.ended;
    result.load();
    changed();
  };
  const points = new Set(data?.weaknesses.map(({ loss }) => loss)).size;
  const unchecked = [...new Set(data?.losses.flatMap((loss) => loss.unchecked))];
  const verdict = unchecked.length ? "Incomplete" : "No single point of failure";
  const state = data && badge(points || unchecked.length ? "warning" : "ok", points ? `${count(points, "single point")} of failure` : verdict);
  const chosen = data?.losses.find(({ event }) => event === query.event);
  return [
    heading("What if", state, data && button(isRunning ? "Simulating…" : "Simulate again", repeat, { disabled: isRunning })),
    note("The scheduler runs on a snapshot of the cluster, in virtual time, once for the loss of each node and zone. Nothing in the cluster changes.",
      data && [" The snapshot is from ", moment(data.taken_at_ms), "."]),
    !data && !error && card(null, null, h("p", { class: "empty", role: "status" }, "Simulating…")),
    data?.warnings.map((text) => h("p", { class: "callout warning" }, h("span", {}, withCode(text)))),
    unchecked.map((text) => h("p", { class: "callout warning" }, `Not checked: ${text}`)),
    points && card("Single points of failure", null, table(data.weaknesses, {
      "Loss of": ({ loss }) => loss,
      Problem: ({ problem }) => withCode(problem),
      Remedy: ({ remedy }) => withCode(remedy),
    }, { key: (item) => data.weaknesses.indexOf(item), isPaged: false })),
    data && card("Losses", null, table(data.losses, {
      "What if": ({ event }) => link(href("whatif", { ...query, event }), event, { "aria-current": event === query.event && "true" }),
      Moved: ({ moves }) => String(moves.length),
      Preempted: ({ preempted }) => String(preempted.length),
      Recovery: (loss) => delay(loss.recovery_ms),
      "Stays down": (loss) => downText(loss) || (loss.unchecked.length ? "not checked" : "nothing"),
    }, { key: ({ event }) => event })),
    chosen && details(chosen),
  ];
}
