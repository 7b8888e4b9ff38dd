// The pages, in the order of the navigation.
import type { ComponentType } from "preact";
import type { IconName } from "../ui";
import { ClusterMap } from "./map";

/** `id` is the first segment of the page's routes and the name of its icon. `path` has the other segments. */
export const pages: { id: IconName; title: string; View: ComponentType<{ path: string[] }> }[] = [
  { id: "map", title: "Map", View: ClusterMap },
];
