"""An operator that keeps a ConfigMap for each Widget, and records each deletion in another."""

import ssl
from pathlib import Path
from typing import Any

import aiohttp
import kopf

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


async def apply(config_map: dict[str, Any], namespace: str) -> None:
    name = config_map["metadata"]["name"]
    url = f"https://kubernetes.default.svc/api/v1/namespaces/{namespace}/configmaps/{name}?fieldManager=operator"
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
        "Content-Type": "application/apply-patch+yaml",
    }
    body = {"apiVersion": "v1", "kind": "ConfigMap", **config_map}
    tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    async with aiohttp.ClientSession(headers=headers, raise_for_status=True) as session:
        await session.patch(url, json=body, ssl=tls)


@kopf.on.create("widgets")
@kopf.on.update("widgets")
async def reconcile(name: str, namespace: str, spec: kopf.Spec, reason: str, patch: kopf.Patch, **_: Any) -> None:
    config_map = {"metadata": {"name": name}, "data": {"color": spec["color"]}}
    kopf.append_owner_reference(config_map)
    await apply(config_map, namespace)
    patch.status["handled"] = f"{reason} {spec['color']}"


@kopf.on.delete("widgets")
async def finalize(name: str, namespace: str, **_: Any) -> None:
    await apply({"metadata": {"name": f"{name}-deleted"}}, namespace)
