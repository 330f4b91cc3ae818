"""Uses the Docker SDK for Python and testcontainers. The output must be the same on Corten and dockerd."""

import io
import os
import socket
import tarfile
import time
import urllib.request
from pathlib import Path

import docker
import websocket
from testcontainers.core.container import DockerContainer
from testcontainers.core.image import DockerImage
from testcontainers.core.network import Network
from testcontainers.core.wait_strategies import LogMessageWaitStrategy

client = docker.from_env(version="auto")


def attempt(call):
    try:
        call()
    except docker.errors.APIError as error:
        print(type(error).__name__, error.status_code)
    except docker.errors.DockerException as error:
        print(type(error).__name__)


def containers():
    print(client.ping(), client.api.api_version)
    print(client.containers.run("busybox", ["echo", "hello"], remove=True))
    attempt(lambda: client.containers.run("busybox", "false", remove=True))
    attempt(lambda: client.containers.get("missing"))
    attempt(lambda: client.containers.create("missing"))

    since = time.time()
    box = client.containers.run(
        "busybox", "cat", detach=True, stdin_open=True, name="box", labels={"a": "b"}, mem_limit="64m"
    )
    print([found.name for found in client.containers.list(filters={"label": "a=b", "id": box.id})])
    print(box.exec_run(["sh", "-c", "echo out; echo err >&2; exit 2"], demux=True))
    print({box.exec_run("echo fast").output for _ in range(20)})
    print(b"".join(box.exec_run("echo streamed", stream=True).output))
    stream = box.attach_socket(params={"stdin": 1, "stream": 1})
    stream._sock.sendall(b"typed\n")
    print(next(box.logs(stream=True, follow=True)))
    stream._sock.shutdown(socket.SHUT_RDWR)

    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(os.environ["DOCKER_HOST"].removeprefix("unix://"))
        url = f"ws://docker/containers/{box.id}/attach/ws?stream=1&stdin=1&stdout=1"
        session = websocket.create_connection(url, socket=connection, timeout=30)
        session.send("over a WebSocket\n")
        print(session.recv())

    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        info = tarfile.TarInfo("note")
        info.size = 4
        tar.addfile(info, io.BytesIO(b"text"))
    print(box.put_archive("/tmp", archive.getvalue()))
    chunks, stat = box.get_archive("/tmp/note")
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
        print(stat["name"], stat["size"], tar.extractfile("note").read())
    print(box.stats(stream=False)["memory_stats"]["limit"], box.top()["Processes"][0][-1])
    attempt(box.remove)
    box.kill()
    print(box.wait()["StatusCode"])
    box.remove()
    filters = {"container": box.id, "event": ["create", "start", "die", "destroy"]}
    print([event["Action"] for event in client.events(since=since, until=time.time(), filters=filters, decode=True)])


def images():
    dockerfile = b"FROM busybox\nARG WORD\nRUN echo $WORD > /word\nCMD cat /word\n"
    image, log = client.images.build(fileobj=io.BytesIO(dockerfile), tag="sdk:1", buildargs={"WORD": "built"}, rm=True)
    print(image.tags, [entry["stream"] for entry in log if entry.get("stream", "").startswith("Step")])
    print(client.containers.run(image.id, remove=True))
    attempt(lambda: client.images.build(fileobj=io.BytesIO(b"FROM busybox\nRUN false\n"), forcerm=True))
    saved = b"".join(image.save(named=True))
    client.images.remove("sdk:1")
    attempt(lambda: client.images.get("sdk:1"))
    print([loaded.tags for loaded in client.images.load(saved)])


def testcontainers():
    Path("site").mkdir()
    Path("site/Dockerfile").write_text("FROM busybox\nWORKDIR /www\nRUN echo page > index.html\n")
    with DockerImage(path="site", tag="site:1") as image, Network() as network:
        server = (
            DockerContainer(str(image))
            .with_command(["sh", "-c", "httpd && echo listening && sleep 999"])
            .with_exposed_ports(80)
            .with_network(network)
            .with_network_aliases("site")
            .waiting_for(LogMessageWaitStrategy("listening"))
        )
        with server, DockerContainer("busybox").with_command("sleep 999").with_network(network) as peer:
            print(urllib.request.urlopen(f"http://127.0.0.1:{server.get_exposed_port(80)}").read())
            print(peer.exec("wget -qO- http://site").output)
    print(client.containers.list(all=True))


containers()
images()
testcontainers()
print("done")
