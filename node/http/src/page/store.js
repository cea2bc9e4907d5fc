// Data for the views. A view calls `use` while it draws; the data is then polled until a draw no longer uses it.

import { query, stream } from "./api.js";

/** Default interval between requests, in milliseconds. */
const POLL_INTERVAL = 2000;
/** A slow request is repeated after this multiple of its response time, but at least every `MAX_INTERVAL` milliseconds. */
const BACKOFF_FACTOR = 15;
const MAX_INTERVAL = 15_000;
/** Minimum interval between draws that new data causes, in milliseconds. */
const DRAW_INTERVAL = 100;
/** Maximum number of events in memory. */
const MAX_EVENTS = 20_000;
/** Events that are too frequent to cause an early poll. */
const FREQUENT_EVENTS = /^(task-(placed|ended|waiting|preempted)|transfer)$/;

const kept = new Map();
let used = new Set();
let drawPage;
let drawTime = 0;
let timer;

/** Returns the object for `key`, which `create` makes on first use. It is closed after a draw that does not use it. */
export function keep(key, create) {
  used.add(key);
  if (!kept.has(key)) kept.set(key, create());
  return kept.get(key);
}

export function draw() {
  clearTimeout(timer);
  timer = undefined;
  used = new Set();
  const began = performance.now();
  drawPage();
  drawTime = performance.now() - began;
  for (const [key, object] of kept) {
    if (used.has(key)) continue;
    object.close?.();
    kept.delete(key);
  }
}

/** Schedules a draw. Slow draws are spaced out, so that the page stays responsive. */
export function changed() {
  timer ??= setTimeout(draw, Math.max(DRAW_INTERVAL, 5 * drawTime));
}

/** A polled response. After an error, `data` keeps the last good one. */
class Resource {
  constructor(url, interval) {
    Object.assign(this, { url, interval });
    this.load();
  }

  async load() {
    this.close();
    const { signal } = (this.request = new AbortController());
    const began = performance.now();
    this.due = Infinity;
    this.isOutdated = false;
    const result = await query(this.url, { signal }).then((data) => ({ data, error: undefined, at: Date.now() }), (error) => ({ error }));
    if (signal.aborted) return;
    Object.assign(this, result);
    this.ended = performance.now();
    const backoff = Math.min(MAX_INTERVAL, BACKOFF_FACTOR * (this.ended - began));
    this.due = Math.max(this.error ? POLL_INTERVAL : this.interval, backoff);
    changed();
  }

  /** Repeats the request when it is due. An event shortens the wait to a quarter. */
  tick() {
    if (performance.now() - this.ended > this.due / (this.isOutdated ? 4 : 1)) this.load();
  }

  close() {
    this.request?.abort();
  }
}

const resources = () => [...kept].filter(([key, object]) => used.has(key) && object instanceof Resource).map(([, object]) => object);

/** Returns the state of a polled request: `data`, `error`, and `at`, the time of the data. */
export const resource = (url, interval = POLL_INTERVAL) => keep(url, () => new Resource(url, interval));
/** Returns the latest response, or `undefined` before the first. */
export const use = (url, interval) => resource(url, interval).data;
export const useItems = (url, interval) => use(url, interval)?.items ?? [];
/** Like `resource`, for a view that shows the error itself. */
export const attempt = (url, interval) => Object.assign(resource(url, interval), { isHandled: true });
export const useAccess = () => use("/v1/access", Infinity)?.access;
export const isAdmin = () => useAccess()?.role === "admin";
/** Whether the user may change a project, or else anything. The daemon decides about each request. */
export const mayChange = (project) => isAdmin() || (useAccess()?.role === "deployer" && (project === undefined || useAccess().projects?.includes(project)));
export const useNodes = () => useItems("/v1/nodes", 1000).filter((node) => node.state !== "left");
/** Returns the unfinished tasks of all reachable nodes, each with its `node`. */
export const useTasks = () => useItems("/v1/residents").flatMap(({ node, tasks }) => tasks.map((task) => ({ ...task, node })));

/** Returns the first error of the requests that this draw has used. */
export const firstError = () => resources().find((it) => it.error && !it.isHandled)?.error;

/** Repeats all polled requests now. */
export function refresh() {
  for (const it of resources()) if (it.interval < Infinity) it.load();
}

/** Streams events with reconnection. Hidden tabs use no such stream, because a browser has few connections per host. */
class EventStream {
  events = [];
  reading = new AbortController();

  constructor(filter) {
    this.read(filter);
  }

  async read(filter) {
    const { signal } = this.reading;
    while (!signal.aborted) {
      // Each connection repeats the history.
      const events = [];
      await stream(`/v1/events?follow=true&${filter()}`, { signal }, (event) => this.take(events, event)).catch(() => {});
      await new Promise((done) => setTimeout(done, POLL_INTERVAL));
    }
  }

  take(events, event) {
    this.events = events;
    if (events.push(event) > MAX_EVENTS) events.splice(0, MAX_EVENTS / 10);
    changed();
  }

  close() {
    this.reading.abort();
  }
}

/** Brings polls forward when something happens. */
class Watcher extends EventStream {
  take(_, { kind }) {
    // A request in flight may be waiting for the dead node.
    if (kind === "node-dead") refresh();
    else if (!FREQUENT_EVENTS.test(kind)) resources().forEach((it) => { it.isOutdated = true; });
  }
}

/** A followed stream does not mark the end of its history, so a second request that ends finds it. */
class History extends EventStream {
  constructor(filter) {
    super(filter);
    this.measure(filter);
  }

  async measure(filter) {
    const { signal } = this.reading;
    let isEmpty = true;
    try {
      await stream(`/v1/events?${filter()}`, { signal }, () => { isEmpty = false; });
      this.isEmpty = isEmpty;
      changed();
    } catch {
      if (!signal.aborted) setTimeout(() => this.measure(filter), POLL_INTERVAL);
    }
  }

  get isLoading() {
    return this.isEmpty === undefined || (!this.isEmpty && !this.events.length);
  }
}

/** Returns the `events` of the last `range` milliseconds, oldest first, and `isLoading`. With `job`, only those of that job. */
export function useEvents(range, job) {
  if (document.hidden) return { events: [], isLoading: true };
  const filter = () => new URLSearchParams({ since_ms: Date.now() - range, ...(job && { job }) });
  const { events, isLoading } = keep(`events ${range} ${job}`, () => new History(filter));
  return { events: events.filter((event) => event.at_ms >= Date.now() - range).sort((a, b) => a.at_ms - b.at_ms), isLoading };
}

export function watchEvents() {
  if (!document.hidden) keep("watcher", () => new Watcher(() => "new_only=true"));
}

/** Draws the page with `page`, now and after each change. */
export function start(page) {
  drawPage = page;
  setInterval(() => document.hidden || resources().forEach((it) => it.tick()), DRAW_INTERVAL);
  document.addEventListener("visibilitychange", draw);
  addEventListener("resize", changed);
  draw();
}
