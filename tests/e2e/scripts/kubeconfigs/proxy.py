"""An HTTP and SOCKS5 proxy on port 3128, with a password. It logs each target, and connects it to the API server."""

import asyncio
import base64
import contextlib
import sys


async def socks(reader, writer):
    async def field():
        return await reader.readexactly((await reader.readexactly(1))[0])

    await field()
    writer.write(b"\5\2")
    await reader.readexactly(1)
    if [await field(), await field()] != [b"dev", b"p@ss"]:
        writer.write(b"\1\1")
        return None
    writer.write(b"\1\0")
    await reader.readexactly(4)
    host = await field()
    port = int.from_bytes(await reader.readexactly(2), "big")
    writer.write(b"\5\0\0\1" + bytes(6))
    return f"{host.decode()}:{port}"


async def http(reader, writer):
    head = await reader.readuntil(b"\r\n\r\n")
    if base64.b64encode(b"dev:p@ss") not in head:
        writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
        return None
    writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
    return head.split()[1].decode()


async def copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()


async def serve(reader, writer):
    handshake = socks if await reader.readexactly(1) == b"\5" else http
    with contextlib.closing(writer):
        if target := await handshake(reader, writer):
            print(target)
            responses, requests = await asyncio.open_connection(sys.argv[1], target.split(":")[1])
            await asyncio.gather(copy(reader, requests), copy(responses, writer))


async def main():
    server = await asyncio.start_server(serve, "127.0.0.1", 3128)
    print("listening")
    await server.serve_forever()


asyncio.run(main())
