// What pods request of a node.

import type { Container, PodSpec } from "../../api/types";
import { parseQuantity } from "../../lib/format";

/** The request as the scheduler counts it: sidecars add up, and other init containers run one at a time. */
export function podRequest(spec: PodSpec, resource: string): number {
  const request = ({ resources }: Pick<Container, "resources">): number =>
    parseQuantity(resources?.requests?.[resource]);
  let [sidecars, initPeak] = [0, 0];
  for (const container of spec.initContainers ?? []) {
    if (container.restartPolicy === "Always") sidecars += request(container);
    else initPeak = Math.max(initPeak, sidecars + request(container));
  }
  const containers = Math.max(initPeak, sum(spec.containers, request) + sidecars);
  return (request(spec) || containers) + parseQuantity(spec.overhead?.[resource]);
}

export function sum<T>(items: T[], value: (item: T) => number): number {
  return items.reduce((total, item) => total + value(item), 0);
}
