// Logs, exec, file copy and port forwarding through the client's helper classes.

import assert from "node:assert/strict";
import { mkdtemp, writeFile } from "node:fs/promises";
import { createConnection, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { after, before, suite, test } from "node:test";

import { TextSink, config, core, eventually, k8s, namespaced, pod, ready } from "./common.mjs";

suite("pods", () => {
    let namespace, cleanUp;
    before(async () => {
        [namespace, cleanUp] = await namespaced("pods");
        await core.createNamespacedPod({ namespace, body: pod("web") });
        await ready(namespace, "web");
    });
    after(() => cleanUp());

    /** Runs a command and returns its status, stdout and stderr. */
    async function exec(command, input) {
        const [out, err] = [new TextSink(), new TextSink()];
        const stdin = input === undefined ? null : Readable.from([input]);
        const status = await new Promise((resolve, reject) => {
            new k8s.Exec(config).exec(namespace, "web", "main", command, out, err, stdin, false, resolve).catch(reject);
        });
        return [status, out.text, err.text];
    }

    test("logs can be read, tailed and followed", async () => {
        await core.createNamespacedPod({ namespace, body: pod("writer", ["log", "3", "4"]) });
        const text = await eventually(async () => {
            const text = await core.readNamespacedPodLog({ name: "writer", namespace });
            assert.equal(text, "0000\n0001\n0002\n");
            return text;
        });
        assert.equal(await core.readNamespacedPodLog({ name: "writer", namespace, tailLines: 1 }), text.slice(-5));
        const followed = new TextSink();
        const options = { follow: true, tailLines: 2 };
        const following = await new k8s.Log(config).log(namespace, "writer", "main", followed, options);
        await eventually(() => assert.equal(followed.text, "0001\n0002\n"));
        following.abort();
    });

    test("exec reports the exit status", async () => {
        const [success, out] = await exec(["/testbox", "echo", "hello"]);
        assert.deepEqual([success.status, out], ["Success", "hello\n"]);
        const [failure, , err] = await exec(["/testbox", "cat", "/none"]);
        assert.equal(failure.status, "Failure");
        assert.deepEqual([failure.reason, failure.details.causes[0]],
            ["NonZeroExitCode", { reason: "ExitCode", message: "1" }]);
        assert.match(err, /\/none/);
    });

    test("exec forwards stdin", async () => {
        const [status, out] = await exec(["/testbox", "cat-stdin"], "from outside\n".repeat(1000));
        assert.deepEqual([status.status, out.length], ["Success", 13_000]);
    });

    test("files are copied into a pod", async () => {
        const directory = await mkdtemp(join(tmpdir(), "js-"));
        await writeFile(join(directory, "note"), "from outside\n".repeat(1000));
        await new k8s.Cp(config).cpToPod(namespace, "web", "main", directory, "/tmp/copied");
        await eventually(async () => {
            const [, text] = await exec(["/testbox", "cat", "/tmp/copied/note"]);
            assert.equal(text, "from outside\n".repeat(1000));
        });
    });

    test("a port of a pod is forwarded", async () => {
        const forward = new k8s.PortForward(config);
        let forwarded;
        const server = createServer((socket) => {
            forwarded = forward.portForward(namespace, "web", [8080], socket, null, socket);
        });
        await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
        const response = await new Promise((resolve, reject) => {
            const socket = createConnection(server.address().port, "127.0.0.1");
            let text = "";
            socket.on("data", (data) => {
                text += data;
                if (!text.includes("GET /there")) return;
                socket.destroy();
                resolve(text);
            });
            socket.on("error", reject);
            socket.write("GET /there HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n");
        });
        assert.match(response, /^HTTP\/1.1 200/);
        (await forwarded).close();
        server.close();
    });
});
