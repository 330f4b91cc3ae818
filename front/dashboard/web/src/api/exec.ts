// An interactive command in a container, over the `v5.channel.k8s.io` WebSocket protocol.

import { PODS, apiPath } from "./resources";
import { token } from "./session";
import type { Metadata } from "./types";

const [STDIN, STATUS, RESIZE] = [0, 3, 4];

export interface ExecHandlers {
  onOpen: () => void;
  onOutput: (data: Uint8Array) => void;
  /** `status` is absent if the connection failed or was lost. */
  onClose: (status?: { message?: string }) => void;
}

export interface Exec {
  write: (text: string) => void;
  resize: (columns: number, rows: number) => void;
  close: () => void;
}

export function exec(pod: Metadata, container: string, command: string[], handlers: ExecHandlers): Exec {
  const query = new URLSearchParams({ container, stdin: "true", stdout: "true", tty: "true" });
  for (const word of command) query.append("command", word);
  const url = `${location.origin.replace(/^http/, "ws")}${apiPath(PODS, pod.namespace, pod.name)}/exec?${query.toString()}`;
  const credential = btoa(token.get()).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  const socket = new WebSocket(url, ["v5.channel.k8s.io", `base64url.bearer.authorization.k8s.io.${credential}`]);
  let status: { message?: string } | undefined;
  socket.binaryType = "arraybuffer";
  socket.onopen = handlers.onOpen;
  socket.onclose = () => handlers.onClose(status);
  socket.onmessage = ({ data }: MessageEvent<ArrayBuffer>) => {
    const frame = new Uint8Array(data);
    if (frame.length < 2) return;
    if (frame[0] === STATUS) status = JSON.parse(new TextDecoder().decode(frame.subarray(1))) as typeof status;
    else handlers.onOutput(frame.subarray(1));
  };
  const send = (channel: number, text: string): void => {
    if (socket.readyState === WebSocket.OPEN)
      socket.send(new TextEncoder().encode(String.fromCharCode(channel) + text));
  };
  return {
    write: (text) => send(STDIN, text),
    resize: (Width, Height) => send(RESIZE, JSON.stringify({ Width, Height })),
    close: () => {
      socket.onclose = null;
      socket.close();
    },
  };
}
