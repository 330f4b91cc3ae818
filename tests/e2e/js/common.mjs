// Shared helpers: API clients, temporary namespaces and polling.
//
// The client library is loaded from $CORTEN_NODE, where `cargo xtask test` installs it.

import assert from "node:assert/strict";
import { join } from "node:path";
import { Writable } from "node:stream";
import { pathToFileURL } from "node:url";

const client = join(process.env.CORTEN_NODE, "node_modules/@kubernetes/client-node/dist/index.js");
export const k8s = await import(pathToFileURL(client));

export const IMAGE = "localhost/testbox:v1";
export const config = new k8s.KubeConfig();
config.loadFromFile(process.env.KUBECONFIG);
export const core = config.makeApiClient(k8s.CoreV1Api);
export const apps = config.makeApiClient(k8s.AppsV1Api);

/** Retries `attempt` until it stops throwing and returns its result. */
export async function eventually(attempt, seconds = 20) {
    const deadline = Date.now() + seconds * 1000;
    for (;;) {
        try {
            return await attempt();
        } catch (error) {
            if (Date.now() > deadline) throw error;
            await new Promise((resolve) => setTimeout(resolve, 50));
        }
    }
}

/** Creates a namespace that admits pods. Returns its name and a function that deletes it. */
export async function namespaced(name) {
    const namespace = `${name}-${Math.random().toString(36).slice(2, 8)}`;
    await core.createNamespace({ body: { metadata: { name: namespace } } });
    await eventually(() => core.readNamespacedServiceAccount({ name: "default", namespace }));
    return [namespace, () => core.deleteNamespace({ name: namespace })];
}

/** Asserts that a call fails with this code and reason, and returns the Status. */
export async function assertFails(code, reason, call) {
    const error = await call().then(
        () => assert.fail(`expected ${code} ${reason}, but the call succeeded`),
        (error) => error,
    );
    const status = typeof error.body === "string" ? JSON.parse(error.body) : error.body;
    assert.deepEqual([error.code, status.reason], [code, reason], JSON.stringify(status));
    return status;
}

/** Returns request options that select a patch type. */
export const as = (strategy) => k8s.setHeaderOptions("Content-Type", strategy);

/** Returns request options that send `body` as it is. The typed client would drop its unknown fields. */
export function withRawBody(body) {
    const json = k8s.setHeaderMiddleware("Content-Type", "application/json");
    const pre = (request) => {
        request.setBody(JSON.stringify(body));
        return json.pre(request);
    };
    return { middleware: [{ ...json, pre }], middlewareMergeStrategy: "append" };
}

export const configMap = (name, data) => ({ apiVersion: "v1", kind: "ConfigMap", metadata: { name }, data });

export const pod = (name, args = ["serve"]) => ({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, labels: { name } },
    spec: { containers: [{ name: "main", image: IMAGE, args }], terminationGracePeriodSeconds: 1 },
});

/** Waits until a pod is ready. */
export const ready = (namespace, name) =>
    eventually(async () => {
        const { status } = await core.readNamespacedPod({ name, namespace });
        const isReady = (status.conditions ?? []).some(({ type, status }) => type === "Ready" && status === "True");
        assert.ok(isReady, `${name} is not ready: ${JSON.stringify(status)}`);
    });

/** A writable stream that collects its input in `text`. */
export class TextSink extends Writable {
    text = "";
    _write(chunk, _encoding, done) {
        this.text += chunk;
        done();
    }
}
