"""Admission and conversion webhooks for Gadgets. The argument is the maximum size."""

import base64
import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]

MAX_SIZE = int(sys.argv[1])
SIZE_FIELDS = {"example.com/v1": "size", "example.com/v2": "length"}


def mutate(request: Json) -> Json:
    patch = [] if "size" in request["object"]["spec"] else [{"op": "add", "path": "/spec/size", "value": MAX_SIZE}]
    return {"allowed": True, "patchType": "JSONPatch", "patch": base64.b64encode(json.dumps(patch).encode()).decode()}


def validate(request: Json) -> Json:
    if request["object"]["spec"]["size"] > MAX_SIZE:
        return {"allowed": False, "status": {"message": f"the maximum size is {MAX_SIZE}"}}
    return {"allowed": True}


def convert(request: Json) -> Json:
    target = request["desiredAPIVersion"]
    for gadget in request["objects"]:
        spec, source = gadget.get("spec", {}), SIZE_FIELDS[gadget["apiVersion"]]
        if source in spec:
            spec[SIZE_FIELDS[target]] = spec.pop(source)
        gadget["apiVersion"] = target
    return {"result": {"status": "Success"}, "convertedObjects": request["objects"]}


ROUTES = {"/mutating": mutate, "/validating": validate, "/convert": convert}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        review["response"] = {"uid": request["uid"], **ROUTES[self.path.split("?")[0]](request)}
        body = json.dumps(review).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/tls/tls.crt", "/tls/tls.key")
server = ThreadingHTTPServer(("", 8443), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
