"""Runs Alertmanager with the arguments and the configuration of a container, and receives its notifications."""

import http.server
import json
import re
import tempfile
import threading
import urllib.request
from pathlib import Path

from harness import Servers, free_ports, wait_for


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.notifications.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


def check_delivery(arguments, config):
    """Checks that the same alert of two tenants reaches the webhook in two notifications."""
    webhook = http.server.HTTPServer(("127.0.0.1", 0), Webhook)
    webhook.notifications = []
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    (port,) = free_ports(1)
    with webhook, tempfile.TemporaryDirectory() as work, Servers(work) as servers:
        config = re.sub(r"url: .*", f"url: http://127.0.0.1:{webhook.server_port}", config)
        Path(work, "alertmanager.yaml").write_text(config)
        options = re.sub(r"=(/etc|/var/lib)?/alertmanager", f"={work}", " ".join(arguments))
        servers.start("alertmanager", f"alertmanager {options} --web.listen-address=127.0.0.1:{port}")
        url = f"http://127.0.0.1:{port}"
        wait_for("Alertmanager", lambda: urllib.request.urlopen(f"{url}/-/ready").status == 200, 60)

        # Alertmanager does not wait for more alerts of a group if they started long ago.
        alerts = [
            {"labels": {"alertname": "Down", "oteld_tenant": tenant}, "startsAt": "2020-01-01T00:00:00Z"}
            for tenant in ["ads", "shop"]
        ]
        headers = {"Content-Type": "application/json"}
        urllib.request.urlopen(urllib.request.Request(f"{url}/api/v2/alerts", json.dumps(alerts).encode(), headers))
        wait_for("two notifications", lambda: len(webhook.notifications) == 2, 120)
        webhook.shutdown()
    tenants = sorted(notification["commonLabels"]["oteld_tenant"] for notification in webhook.notifications)
    assert tenants == ["ads", "shop"], webhook.notifications
