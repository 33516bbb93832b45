"""Calls MCP tools with the official Python client. Usage: client.py URL legacy|auto

MCP_HEADERS has the HTTP headers as JSON. Prints one line of JSON after connecting, and one for each call that it reads
from standard input. If the client raises an exception, the last line has the key `error`.
"""

import asyncio
import json
import os
import sys

import httpx2
from mcp import Client
from mcp.client.streamable_http import streamable_http_client


def write(**value):
    print(json.dumps(value), flush=True)


async def serve(url, mode):
    async with (
        httpx2.AsyncClient(headers=json.loads(os.environ["MCP_HEADERS"]), timeout=60) as http,
        Client(streamable_http_client(url, http_client=http), mode=mode) as client,
    ):
        listed = await client.list_tools()
        write(version=client.protocol_version, tools=[tool.name for tool in listed.tools])
        while line := await asyncio.to_thread(sys.stdin.readline):
            result = await client.call_tool(**json.loads(line))
            write(is_error=result.is_error, text="".join(block.text for block in result.content))


if __name__ == "__main__":
    try:
        asyncio.run(serve(*sys.argv[1:]))
    except Exception as error:
        # The client's task groups wrap the exception.
        while hasattr(error, "exceptions"):
            error = error.exceptions[0]
        write(error=f"{type(error).__name__}: {error}")
