"""A web application as demanding as Nextcloud or Keycloak, for a pod. Each port stands for one Service.

It accepts only its own names and origin, signs the user in through login.kairos with a Secure cookie, and has an API
and a WebSocket. Its page uses them all, and reports what it got; GET /reports returns these reports.
"""

import socket

import uvicorn
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.responses import HTMLResponse, JSONResponse, PlainTextResponse, RedirectResponse
from starlette.routing import Route, WebSocketRoute

PORTS = {"front": 8080, "back": 8081}
ORIGIN = "https://shop.kairos"

PAGE = """<script type=module>
const api = await (await fetch("/api/order", {method: "POST"})).text();
const socket = new WebSocket(location.origin.replace("http", "ws") + "/socket");
socket.onopen = () => socket.send("ping");
const echo = await new Promise((done) => { socket.onmessage = socket.onclose = (event) => done(event.data); });
await fetch("/reports", {method: "POST", body: JSON.stringify({url: location.href, api, echo})});
</script>"""

reports = []


def is_signed_in(request):
    return request.cookies.get("session") == "1" and request.headers.get("origin", ORIGIN) == ORIGIN


async def home(request):
    return HTMLResponse(PAGE) if is_signed_in(request) else RedirectResponse("https://login.kairos/login")


async def login(_):
    return RedirectResponse(f"{ORIGIN}/callback")


async def callback(_):
    response = RedirectResponse(f"{ORIGIN}/home")
    response.set_cookie("session", "1", secure=True, httponly=True, domain="shop.kairos")
    return response


async def order(request):
    is_right = is_signed_in(request) and request.scope["server"][1] == PORTS["back"]
    return PlainTextResponse("ordered" if is_right else "refused")


async def echo(websocket):
    await websocket.accept()
    text = await websocket.receive_text()
    await websocket.send_text(text if is_signed_in(websocket) else "refused")
    await websocket.close()


async def report(request):
    if request.method == "POST":
        reports.append(await request.json())
    return JSONResponse(reports)


if __name__ == "__main__":
    routes = [
        Route("/", home),
        Route("/home", home),
        Route("/login", login),
        Route("/callback", callback),
        Route("/api/order", order, methods=["POST"]),
        Route("/reports", report, methods=["GET", "POST"]),
        Route("/wiki", PlainTextResponse("wiki")),
        Route("/busy", PlainTextResponse("maintenance", 503)),
        WebSocketRoute("/socket", echo),
    ]
    hosts = Middleware(TrustedHostMiddleware, allowed_hosts=["*.kairos"])
    config = uvicorn.Config(Starlette(routes=routes, middleware=[hosts]), ws="wsproto")
    uvicorn.Server(config).run([socket.create_server(("", port)) for port in PORTS.values()])
