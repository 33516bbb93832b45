"""Sends notifications to a real SMTP server, aiosmtpd, with each kind of encryption, and while it fails.

    check_email.py DIRECTORY_OF_BINARIES
"""

import asyncio
import email
import email.policy
import logging
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from oteld import Oteld, Queries, free_ports  # node/tests/clients

PASSWORD = "the-password-of-the-mail-server"
SLOW_SECONDS = 20
# The test deletes the rule, so its alert does not count as resolved.
SUBJECTS = ["[FIRING:1] Größe", "[ENDED] Größe"]
# The name is not ASCII, and the summary has a line that would end the message if it were sent as it is.
RULES = """groups:
- name: mail
  interval: 1s
  rules:
  - {alert: Größe, expr: vector(1), annotations: {summary: "."}}
"""


class Mailbox:
    """An SMTP server on a fixed port, which can stop and start again."""

    def __init__(self, port, **options):
        self.port, self.options, self.messages, self.is_full = port, options, [], True

    def start(self):
        self.controller = Controller(self, "127.0.0.1", self.port, authenticator=authenticate, **self.options)
        self.controller.start()

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        if address.startswith("gone@"):
            return "550 5.1.1 No such user"
        if address.startswith("full@") and self.is_full:
            return "452 4.2.2 The mailbox is full"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, session, envelope):
        if session.host_name != "example.org":
            return f"421 4.7.0 {session.host_name} is not a domain of yours"
        (address,) = envelope.rcpt_tos
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        self.messages.append((address, message))
        if address.startswith("slow@") and "FIRING" in message["Subject"]:
            await asyncio.sleep(SLOW_SECONDS)
        return "250 OK"

    def messages_to(self, name):
        return [message for address, message in self.messages if address == f"{name}@example.org"]

    def subjects(self, name):
        return [message["Subject"] for message in self.messages_to(name)]


def authenticate(_server, _session, _envelope, _mechanism, credentials):
    return AuthResult(success=credentials.password == PASSWORD.encode(), handled=False)


def check(binaries, work):
    query, node_port, *smtp_ports = free_ports(6)

    def otelctl(*arguments, status=0):
        environment = {key: value for key, value in os.environ.items() if not key.startswith("OTELCTL_")}
        command = [binaries / "otelctl", "--endpoint", f"127.0.0.1:{query}", *map(str, arguments)]
        result = subprocess.run(command, capture_output=True, text=True, env=environment)
        output = result.stdout + result.stderr
        assert result.returncode == status and PASSWORD not in output, output
        return output

    def set_destination(name, mailbox, security, password=PASSWORD, others=("a",)):
        otelctl("destinations", "set", name, *(f"--email=Team <{other}@example.org>" for other in others), "--email=b@example.org",
                "--from", "oteld@example.org", "--smtp-host", "localhost", "--smtp-port", mailbox.port, "--smtp-security", security,
                "--smtp-username", "oteld", "--smtp-password", password, "--group-interval", "1s")

    def certified(directory):
        otelctl("cert", "init", "--secrets", directory)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(directory / "localhost/tls.crt", directory / "localhost/tls.key")
        return context

    secrets = work / "secrets"
    tls = certified(secrets)
    untrusted = Mailbox(smtp_ports[3], tls_context=certified(work / "other"))
    mailboxes = {
        "starttls": Mailbox(smtp_ports[0], tls_context=tls, require_starttls=True, auth_required=True),
        "tls": Mailbox(smtp_ports[1], ssl_context=tls, auth_require_tls=False),
        "none": Mailbox(smtp_ports[2], auth_require_tls=False),
    }
    settings = [f"node.data_dir={work / 'data'}", "meta.replication_factor=1", "rules.interval=1s", "listen.otlp_grpc=",
                "listen.otlp_http=", f"listen.query=127.0.0.1:{query}", f"listen.node=127.0.0.1:{node_port}",
                f"rules.destination_ca_file={secrets / 'ca.crt'}"]
    node = Oteld(binaries / "oteld", work / "oteld.log")
    node.start(["run", *(f"--set={setting}" for setting in settings)])
    try:
        node.wait("it is ready", lambda: Queries(f"127.0.0.1:{query}").text("/readyz"))
        for security, mailbox in mailboxes.items():
            mailbox.start()
            set_destination(security, mailbox, security)
            otelctl("destinations", "test", security)
            assert mailbox.subjects("a") == mailbox.subjects("b") == ["[FIRING:1] TestNotification"], mailbox.messages
            assert mailbox.messages_to("b")[0]["To"] == "Team <a@example.org>, b@example.org", mailbox.messages
            mailbox.messages.clear()

        untrusted.start()
        for mailbox, security, options, expected in [
            (mailboxes["starttls"], "starttls", {"password": "not-the-password"}, "535"),
            (mailboxes["none"], "starttls", {}, "STARTTLS"),
            (untrusted, "starttls", {}, "certificate"),
            (mailboxes["starttls"], "none", {}, "cannot send"),
        ]:
            set_destination("wrong", mailbox, security, **options)
            assert expected in (output := otelctl("destinations", "test", "wrong", status=1)), output
        otelctl("destinations", "delete", "wrong")

        # No address waits for another, or gets a message twice because of it.
        plain = mailboxes["none"]
        set_destination("none", plain, "none", others=["gone", "full", "slow"])
        mailboxes["starttls"].controller.stop()
        (work / "mail.yaml").write_text(RULES, encoding="utf-8")
        otelctl("rules", "load", work / "mail.yaml")
        node.wait("the outage shows", lambda: "starttls: " in otelctl("destinations"))
        for mailbox in (plain, mailboxes["tls"]):
            node.wait("the alert arrives", lambda: mailbox.subjects("b"))
            assert "." in mailbox.messages_to("b")[0].get_content().splitlines()
        otelctl("rules", "delete", "mail.yaml")
        node.wait("the alert resolves", lambda: len(plain.subjects("b")) >= 2)
        assert "gone@example.org: " in (status := otelctl("destinations")) and "full@example.org: " in status, status
        mailboxes["starttls"].start()
        plain.is_full = False
        for mailbox, name in [(plain, "full"), (plain, "slow"), *((mailbox, "b") for mailbox in mailboxes.values())]:
            node.wait("all messages arrive", lambda: len(mailbox.subjects(name)) >= 2)
            assert mailbox.subjects(name) == SUBJECTS, mailbox.subjects(name)
            first, second = mailbox.messages_to(name)
            assert first["Message-ID"] != second["Message-ID"]
            lines = first.get_content().splitlines()
            assert "." in lines or "While it fired: ." in lines, lines
            assert f"Alerts: http://127.0.0.1:{query}/ui/alerts?alertname=Gr%C3%B6%C3%9Fe" in lines, lines

        set_destination("none", plain, "none", others=["corrected", "full", "slow"])
        node.wait("the corrected address gets what it has missed", lambda: plain.subjects("corrected") == SUBJECTS)
        assert all(plain.subjects(name) == SUBJECTS for name in ["full", "slow", "b"]), plain.messages
        assert PASSWORD not in node.output()
    finally:
        node.kill()
    print("ok: email")


if __name__ == "__main__":
    # aiosmtpd warns of its own deprecated attribute at each sign-in, and logs the refused handshake as an error.
    logging.getLogger("mail.log").setLevel(logging.CRITICAL)
    with tempfile.TemporaryDirectory() as directory:
        check(pathlib.Path(sys.argv[1]), pathlib.Path(directory))
