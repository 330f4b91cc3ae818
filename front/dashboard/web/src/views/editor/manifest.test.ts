import { expect, test } from "vitest";
import { mergePatch, parseManifests, toYaml } from "./manifest";

test("scalars are read as kubectl reads them", () => {
  const text = "mode: 0644\nflag: yes\nday: 2024-01-02\nports: 22:22\n---\n---\nb: 1\n";
  expect(parseManifests(text)).toEqual([{ mode: 420, flag: true, day: "2024-01-02", ports: "22:22" }, { b: 1 }]);
});

test("ambiguous strings survive a round trip", () => {
  const strings = [
    "yes",
    "0644",
    "1e3",
    "null",
    "~",
    "",
    " a",
    "a\nb\n",
    "2024-01-02T03:04:05Z",
    "\x1b[0m",
    "<<",
    "1_000",
  ];
  const data = Object.fromEntries(strings.map((text) => [text, text]).filter(([key]) => key !== "<<"));
  expect(parseManifests(toYaml({ data, strings }))).toEqual([{ data, strings }]);
});

test("a duplicate key is an error that names its line", () => {
  expect(() => parseManifests("a: 1\na: 2\n")).toThrow(/line 2/);
});

test("the patch holds only what changed", () => {
  const before = { same: { a: [1] }, spec: { removed: 1, list: [1, 2], kept: "x" } };
  expect(mergePatch(before, { same: { a: [1] }, spec: { list: [1], kept: "x", constructor: {} } })).toEqual({
    spec: { removed: null, list: [1], constructor: {} },
  });
  expect(mergePatch(before, structuredClone(before))).toBeUndefined();
});
