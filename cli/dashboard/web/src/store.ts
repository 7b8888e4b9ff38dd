// Live data for components: shared list-and-watch caches, and polling for data that cannot be watched.
import { useEffect, useState } from "preact/hooks";
import { ApiError, get, query, streamLines } from "./api";
import { Cell, useCell } from "./cell";
import type { KubeObject } from "./kube";

/** Neither field is set while loading. After a transient error, `data` still holds the last known state. */
export interface Remote<T> {
  data?: T;
  error?: ApiError;
}

/** How long a cache outlives its last user, so that returning to a page is instant. */
const LINGER_MS = 30_000;
/** The shortest time between two renders of one cache. */
const BATCH_MS = 40;
/** The longest time before a poll that failed for a transient reason is repeated. */
const RETRY_MS = 2000;

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
export const isTransient = ({ code }: ApiError) => code === 0 || code === 410 || code === 429 || code >= 500;
const keyOf = ({ metadata }: KubeObject) => `${metadata.namespace ?? ""} ${metadata.name}`;

type WatchEvent =
  | { type: "ADDED" | "MODIFIED" | "DELETED" | "BOOKMARK"; object: KubeObject }
  | { type: "ERROR"; object: { code: number; message: string } };

const caches = new Map<string, Cache>();

class Cache extends Cell<Remote<KubeObject[]>> {
  private objects = new Map<string, KubeObject>();
  /** The sorted keys, or undefined after an object was added or deleted. */
  private order?: string[];
  /** The resourceVersion to watch from, or undefined if a list must come first. */
  private version?: string;
  private isScheduled = false;
  private publishedAt = 0;
  private readonly abort = new AbortController();

  constructor(
    private readonly path: string,
    private readonly fieldSelector: string,
  ) {
    super({});
    const timer = setInterval(() => {
      if (this.listeners.size) return;
      clearInterval(timer);
      caches.delete(path + query({ fieldSelector }));
      this.abort.abort();
    }, LINGER_MS);
    void this.run();
  }

  private async run() {
    while (!this.abort.signal.aborted) {
      let isListed = false;
      try {
        if (this.version === undefined) await this.list();
        isListed = true;
        await this.watch();
        await sleep(100);
      } catch (thrown) {
        const error = ApiError.from(thrown);
        if (error.code === 410 || !isTransient(error)) this.version = undefined;
        // A user who may list but not watch gets a new list after each pause.
        if (!isListed && (!isTransient(error) || !this.value.data)) this.set({ error });
        await sleep(isTransient(error) ? 300 : 5000);
      }
    }
  }

  private async list() {
    const { fieldSelector } = this;
    const list = await get<KubeObject & { items: KubeObject[] | null }>(this.path + query({ fieldSelector }));
    this.objects.clear();
    this.order = undefined;
    list.items?.forEach((object) => this.put(object));
    this.version = list.metadata.resourceVersion;
    this.publish();
  }

  private async watch() {
    const { fieldSelector, version: resourceVersion } = this;
    const path = this.path + query({ watch: true, allowWatchBookmarks: true, resourceVersion, fieldSelector });
    let failure: ApiError | undefined;
    const onLine = (line: string) => {
      const event = JSON.parse(line) as WatchEvent;
      if (event.type === "ERROR") failure = new ApiError(event.object.code, event.object.message);
      else this.apply(event.type, event.object);
    };
    await streamLines(path, onLine, this.abort.signal);
    if (failure) throw failure;
  }

  private put(object: KubeObject) {
    delete object.metadata.managedFields;
    if (!this.objects.has(keyOf(object))) this.order = undefined;
    this.objects.set(keyOf(object), object);
  }

  private apply(type: string, object: KubeObject) {
    this.version = object.metadata.resourceVersion;
    if (type === "BOOKMARK") return;
    if (type !== "DELETED") this.put(object);
    else if (this.objects.delete(keyOf(object))) this.order = undefined;
    if (this.isScheduled) return;
    this.isScheduled = true;
    setTimeout(() => this.publish(), this.publishedAt + BATCH_MS - performance.now());
  }

  private publish() {
    this.isScheduled = false;
    this.publishedAt = performance.now();
    this.order ??= [...this.objects.keys()].sort();
    this.set({ data: this.order.flatMap((key) => this.objects.get(key) ?? []) });
  }
}

/** The API path of a resource such as "pods" or "apps/v1/deployments". */
export function resourcePath(resource: string, namespace = ""): string {
  const parts = resource.split("/");
  const plural = parts.pop() ?? "";
  const scope = namespace && `/namespaces/${encodeURIComponent(namespace)}`;
  return `${parts.length ? `/apis/${parts.join("/")}` : "/api/v1"}${scope}/${plural}`;
}

/** The live objects of a resource, sorted by namespace and name. An unchanged object keeps its identity. */
export function useWatch<T extends KubeObject>(resource: string, namespace = "", fieldSelector = ""): Remote<T[]> {
  const path = resourcePath(resource, namespace);
  const key = path + query({ fieldSelector });
  const cache = caches.get(key) ?? new Cache(path, fieldSelector);
  caches.set(key, cache);
  return useCell(cache) as Remote<T[]>;
}

/**
 * The error to show in place of several lists that a page merges. A page can do without a list that the user may not
 * read, but one that is only unreachable may have objects.
 */
export function mergedError(lists: Remote<unknown>[]): ApiError | undefined {
  const errors = lists.flatMap(({ error }) => error ?? []);
  return errors.find(isTransient) ?? (errors.length === lists.length ? errors[0] : undefined);
}

/** Gets `path` every `periodMs` while the tab is visible, or until it responds if that is 0. Null gets nothing. */
export function usePoll<T>(path: string | null, periodMs: number): Remote<T> {
  const [result, setResult] = useState<Remote<T> & { path?: string }>({});
  useEffect(() => {
    if (path === null) return;
    let isActive = true;
    void (async () => {
      for (let isFirst = true; isActive; isFirst = false) {
        let pause = periodMs;
        try {
          if (isFirst || !periodMs || !document.hidden) {
            const data = await get<T>(path);
            if (isActive) setResult({ path, data });
          }
        } catch (thrown) {
          const error = ApiError.from(thrown);
          const keeps = (last: typeof result) => last.path === path && isTransient(error);
          if (isActive) setResult((last) => ({ path, error, data: keeps(last) ? last.data : undefined }));
          pause = isTransient(error) ? Math.min(periodMs || RETRY_MS, RETRY_MS) : Math.max(periodMs, 10_000);
        }
        if (!pause) return;
        await sleep(pause);
      }
    })();
    return () => void (isActive = false);
  }, [path, periodMs]);
  return result.path === path ? result : {};
}

/** Renders the component every `periodMs`, or never if that is 0, and returns the time. */
export function useNow(periodMs: number): number {
  const [, setTick] = useState(0);
  useEffect(() => {
    if (!periodMs) return;
    const timer = setInterval(() => document.hidden || setTick(Date.now()), periodMs);
    return () => clearInterval(timer);
  }, [periodMs]);
  return Date.now();
}
