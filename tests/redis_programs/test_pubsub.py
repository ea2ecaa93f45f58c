"""Django Channels and socket.io, with their servers on different nodes."""

import asyncio
from typing import Any

import redis
from asgiref.testing import ApplicationCommunicator
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from django.test import override_settings

from servers import HOST, run, wait_until

LAYERS = ["default", "second", "third"]
TIMEOUT_SECONDS = 30


class Chat(AsyncWebsocketConsumer):  # type: ignore[misc]
    """Sends a browser the name of its channel, and then every line that any browser writes."""

    groups = ("chat",)

    def __init__(self, layer: str) -> None:
        self.channel_layer_alias = layer

    async def connect(self) -> None:
        await self.accept()
        await self.send(self.channel_name)

    async def receive(self, text_data: str) -> None:
        await self.channel_layer.group_send("chat", {"type": "line", "text": text_data})

    async def line(self, event: dict[str, str]) -> None:
        await self.send(event["text"])


async def open_chat(layer: str) -> Any:
    communicator: Any = ApplicationCommunicator
    browser = communicator(Chat.as_asgi(layer=layer), {"type": "websocket"})
    await browser.send_input({"type": "websocket.connect"})
    assert (await browser.receive_output(TIMEOUT_SECONDS))["type"] == "websocket.accept"
    return browser


async def read(browser: Any) -> str:
    return str((await browser.receive_output(TIMEOUT_SECONDS))["text"])


async def close(browser: Any) -> None:
    await browser.send_input({"type": "websocket.disconnect", "code": 1000})
    await browser.wait(TIMEOUT_SECONDS)


def test_django_channels(ports: list[int]) -> None:
    clients: list[Any] = [redis.Redis(HOST, port) for port in ports]

    async def wait_for_members(count: int) -> None:
        """The layer does not wait for the reply to SUBSCRIBE or UNSUBSCRIBE."""

        def is_known() -> bool:
            return all(client.pubsub_numsub("asgi__group__chat")[0][1] == count for client in clients)

        await asyncio.to_thread(wait_until, is_known, f"every node counts {count} subscribers")

    async def chat() -> None:
        browsers = [await open_chat(layer) for layer in LAYERS]
        channels = [await read(browser) for browser in browsers]
        await wait_for_members(3)
        for writer, browser in enumerate(browsers):
            lines = [f"line {n} of {writer}: größe" for n in range(20)]
            for line in lines:
                await browser.send_input({"type": "websocket.receive", "text": line})
            for reader in browsers:
                assert [await read(reader) for _ in lines] == lines
        await close(browsers.pop())
        await wait_for_members(2)
        layer = get_channel_layer("third")
        await layer.send(channels[1], {"type": "line", "text": "private"})
        await layer.group_send("chat", {"type": "line", "text": "public"})
        assert [await read(browsers[n]) for n in (0, 1, 1)] == ["public", "private", "public"]
        for browser in browsers:
            await close(browser)
        for name in LAYERS:
            await get_channel_layer(name).flush()

    backend = "channels_redis.pubsub.RedisPubSubChannelLayer"
    config = {
        name: {"BACKEND": backend, "CONFIG": {"hosts": [f"redis://{HOST}:{port}"]}}
        for name, port in zip(LAYERS, ports, strict=True)
    }
    with override_settings(CHANNEL_LAYERS=config):
        asyncio.run(chat())


def test_socket_io(ports: list[int]) -> None:
    run(["node", "socket.io.test.js"], "node", ports)
