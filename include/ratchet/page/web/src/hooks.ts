import { useCallback, useEffect, useRef, useState } from "react";
import { ApiError, get } from "./api";

export interface Query<T> { value: T | null; error: ApiError | Error | null; refresh: () => void }

type Params = Record<string, string | number | null | undefined>;

/** How long polling waits for a response before it replaces the request. */
const MAX_WAIT_MS = 60_000;

/** Fetches now and `every` seconds while the page is visible. A failed refresh keeps the last response. */
export function useQuery<T>(path: string, params: Params = {}, every: number | null = null): Query<T> {
  const key = JSON.stringify([path, params]);
  const [state, setState] = useState<{ key: string; value: T | null; error: Error | null }>({ key, value: null, error: null });
  const [tick, setTick] = useState(0);
  const waitUntil = useRef(0);
  useEffect(() => {
    const controller = new AbortController();
    const [route, query] = JSON.parse(key) as [string, Params];
    const finish: typeof setState = (next) => {
      if (controller.signal.aborted) return;
      waitUntil.current = 0;
      setState(next);
    };
    waitUntil.current = performance.now() + MAX_WAIT_MS;
    get<T>(route, query, controller.signal).then(
      (value) => finish({ key, value, error: null }),
      (error: Error) => finish((before) => ({ key, value: before.key === key ? before.value : null, error })),
    );
    return () => controller.abort();
  }, [key, tick]);
  useEffect(() => {
    if (every === null) return;
    const timer = setInterval(() => {
      if (document.visibilityState === "visible" && performance.now() >= waitUntil.current) setTick((n) => n + 1);
    }, every * 1000);
    return () => clearInterval(timer);
  }, [every]);
  const refresh = useCallback(() => setTick((n) => n + 1), []);
  return state.key === key ? { value: state.value, error: state.error, refresh } : { value: null, error: null, refresh };
}

/** The decoded path segments and query parameters of the URL fragment. */
export function useRoute(): { parts: string[]; params: URLSearchParams } {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const changed = () => setHash(location.hash);
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  const [path = "", query = ""] = hash.replace(/^#\/?/, "").split("?");
  return { parts: path.split("/").filter(Boolean).map(decodeURIComponent), params: new URLSearchParams(query) };
}

export const to = (...parts: (string | number)[]): string => "#/" + parts.map((part) => encodeURIComponent(part)).join("/");

/** The URL of a record search. */
export const toRecord = (name: string, topic: string, partition: number, offset: number): string =>
  `${to(name, "places")}?${new URLSearchParams({ topic, partition: `${partition}`, offset: `${offset}` })}`;

/** Follows the theme class of the Airflow document around this frame, or else the system theme. */
export function followTheme(): void {
  const prefers = matchMedia("(prefers-color-scheme: dark)");
  let outer: HTMLElement | null = null;
  try {
    outer = window.parent !== window ? window.parent.document.documentElement : null;
  } catch {
    // A cross-origin parent is not readable.
  }
  const apply = () => {
    const isDark = outer?.classList.contains("dark") ? true : outer?.classList.contains("light") ? false : prefers.matches;
    document.documentElement.dataset.theme = isDark ? "dark" : "light";
  };
  apply();
  prefers.addEventListener("change", apply);
  if (outer) new MutationObserver(apply).observe(outer, { attributes: true, attributeFilter: ["class"] });
}
