"""A page behind a proxy that drops the headers of WebSockets, as nginx does by default."""

from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from tests.dashboard.tabs import Tab


def test_the_page_names_the_missing_headers(browser, pages, pictures):
    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self):
            headers = {name: value for name, value in self.headers.items() if name not in ("Upgrade", "Connection")}
            with closing(HTTPConnection("127.0.0.1", pages.port)) as upstream, suppress(ConnectionError):
                upstream.request("GET", self.path, headers=headers)
                response = upstream.getresponse()
                self.send_response(response.status)
                for name in ("Content-Type", "Content-Encoding"):
                    if value := response.getheader(name):
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read())

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy, closing(Tab(browser).page) as page:
        Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            page.goto(pages._replace(port=proxy.server_port).url(pages.view))
            page.get_by_role("alert").filter(has_text="proxy_set_header Upgrade").wait_for()
            if pictures is not None:
                page.screenshot(path=pictures / "proxy.png")
        finally:
            proxy.shutdown()
