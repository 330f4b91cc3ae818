import { expect, test } from "vitest";
import { podRequest } from "./capacity";

const container = (cpu, restartPolicy) => ({ name: "c", restartPolicy, resources: { requests: { cpu } } });

test("sidecars add up, and the largest init container counts if it needs more", () => {
  const containers = [container("1"), container("2")];
  expect(podRequest({ containers, initContainers: [container("1", "Always"), container("2")] }, "cpu")).toBe(4);
  expect(
    podRequest(
      { containers, initContainers: [container("1", "Always"), container("5")], overhead: { cpu: "1" } },
      "cpu",
    ),
  ).toBe(7);
});
