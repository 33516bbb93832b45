"""The logs of a mail provider and the spans of a ride-hailing backend, each with an incident.

The data and the questions were chosen without knowledge of the storage engine. Do not tune either to the other.
"""

import itertools

from suites.shapes import values
from suites.shapes.conditions import (
    SERVICE,
    AnyFieldHas,
    AtLeast,
    Equals,
    Exists,
    FieldHas,
    LineHas,
    attribute,
    resource,
)
from suites.shapes.questions import Count, Newest
from suites.shapes.shape import SECONDS, SPANS_PER_TRACE, Item, Shape
from suites.shapes.values import COMMON_WORD, RARE_ID

# The incident starts after this fraction of the items, and has this fraction of them, at a multiple of the usual rate.
INCIDENT_START, INCIDENT_SHARE, INCIDENT_RATE = 0.55, 0.2, 3


def with_incident(timeline):
    """Yields the elements of a timeline, with a burst of items. Each also has whether it is part of the incident."""
    hour = SECONDS * 10**9
    saving = 1 - 1 / INCIDENT_RATE
    for time, is_rare in timeline:
        offset = time - timeline.start_unix_nano
        elapsed = min(max(offset / hour - INCIDENT_START, 0), INCIDENT_SHARE)
        offset = (offset - elapsed * saving * hour) / (1 - INCIDENT_SHARE * saving)
        yield timeline.start_unix_nano + int(offset), is_rare, 0 < elapsed < INCIDENT_SHARE


CONCURRENT_SESSIONS = 40
MAIL_HOSTS = {"postfix-mx": 6, "postfix-relay": 4, "rspamd": 4, "dovecot": 12, "webmail": 3}
STUCK_QUEUE_ID = "4F7A19C03BE2"
ATTACKER = "203.0.113.77"
SPAM_SYMBOLS = ("R_SPF_ALLOW(-0.20)", "R_DKIM_ALLOW(-0.20)", "MIME_GOOD(-0.10)", "DMARC_POLICY_ALLOW(-0.50)")
SPAM_SYMBOLS += ("BAYES_HAM(-3.00)", "HAS_LIST_UNSUB(-0.01)", "MID_RHS_NOT_FQDN(0.50)", "BAYES_SPAM(5.10)")
WEB_ACTIONS = ("refresh", "list", "show", "preview", "mark", "search", "move", "compose", "send")
# The status, the enhanced status code and the reply of a delivery attempt.
SENT = ("sent", "2.0.0", "250 2.0.0 Ok: queued")
BLOCKED = ("deferred", "4.7.1", "451 4.7.1 Sending address is on a blocklist, see https://postmaster.example.net/rbl")
DELIVERY_FAILURES = (
    ("deferred", "4.2.0", "450 4.2.0 Recipient address rejected: Greylisted, please try again later"),
    ("bounced", "5.1.1", "550 5.1.1 The email account that you tried to reach does not exist"),
    ("deferred", "4.4.2", f"lost connection after {COMMON_WORD} while sending end of data"),
    ("bounced", "5.2.2", "552 5.2.2 The mailbox of the recipient is over quota"),
)
EXPIRED = ("deferred", "4.7.5", "Server certificate not verified: certificate has expired")
QUEUE_ID, STATUS, DOMAIN = attribute("mail.queue_id"), attribute("mail.status"), attribute("mail.recipient.domain")
MAILBOX, CLIENT, HOST = attribute("user.name"), attribute("client.address"), resource("host.name")
HTTP_STATUS = attribute("http.response.status_code")


def mail_host(service, number):
    zone = f"dc{number % 2 + 1}"
    return {SERVICE.key: service, HOST.key: f"{service}-{number}.{zone}.example.com", "cloud.availability_zone": zone}


class MailProvider:
    """A session yields the resource, the line and the parsed attributes of each of its records."""

    def __init__(self, rng):
        self.rng = rng
        self.hosts = {name: [mail_host(name, number) for number in range(count)] for name, count in MAIL_HOSTS.items()}
        names = (f"u{number}@tenant{int(800 ** rng.random())}.example.com" for number in range(40_000))
        self.mailboxes = values.zipf(rng, [(name, values.ip_address(rng)) for name in names])
        domains = (f"{word}.example.net" for word in values.vocabulary()[300:6300])
        self.peers = values.zipf(rng, [(domain, values.ip_address(rng)) for domain in domains])
        self.failures = values.zipf(rng, DELIVERY_FAILURES)
        self.actions = values.zipf(rng, WEB_ACTIONS)

    def session(self, is_incident):
        """During the incident, a botnet guesses passwords, and remote servers block the relays."""
        rng = self.rng
        sessions = (self.inbound, self.outbound, self.imap, self.webmail, self.password_guess)
        return rng.choices(sessions, (16, 10, 42, 8, 150 if is_incident else 3))[0](rng, is_incident)

    def inbound(self, rng, is_incident):
        host, (domain, address), (mailbox, _) = self.host("postfix-mx"), next(self.peers), next(self.mailboxes)
        peer, client = f"mail.{domain}[{address}]", {CLIENT.key: address}
        smtpd = f"postfix/smtpd[{rng.randrange(2000, 2200)}]:"
        yield host, f"{smtpd} connect from {peer}", client
        if rng.random() < 0.25:
            reason = f"550 5.1.1 <{mailbox}>: Recipient address rejected: User unknown in virtual mailbox table"
            yield host, f"{smtpd} NOQUEUE: reject: RCPT from {peer}: {reason}; proto=ESMTP", client
        else:
            queue_id = rng.randbytes(6).hex().upper()
            yield host, f"{smtpd} {queue_id}: client={peer}", client | {QUEUE_ID.key: queue_id}
            yield self.spam_check(rng, queue_id, domain)
            yield from self.queued(rng, host, queue_id, f"noreply@{domain}", mailbox, SENT)
        yield host, f"{smtpd} disconnect from {peer} ehlo=2 starttls=1 mail=1 rcpt=1 quit=1", client

    def spam_check(self, rng, queue_id, domain):
        score = round(rng.gauss(0, 2) if rng.random() < 0.85 else rng.gauss(9, 3), 2)
        action = "add header" if score >= 6 else "no action"
        symbols = ",".join(rng.sample(SPAM_SYMBOLS, rng.randint(3, 7)))
        line = f"rspamd_task_write_log: qid: <{queue_id}>, from: <noreply@{domain}>, ({action}): [{score}/15.00] "
        line += f"[{symbols}], time: {rng.lognormvariate(5, 0.7):.3f}ms, digest: <{rng.randbytes(16).hex()}>"
        return self.host("rspamd"), line, {QUEUE_ID.key: queue_id, "spam.score": score, "spam.action": action}

    def outbound(self, rng, is_incident):
        host, (mailbox, address) = self.host("postfix-relay"), next(self.mailboxes)
        queue_id, recipient = rng.randbytes(6).hex().upper(), f"r{rng.randrange(10**5)}@{next(self.peers)[0]}"
        line = f"postfix/submission/smtpd[{rng.randrange(2000, 2200)}]: {queue_id}: client=unknown[{address}], "
        fields = {QUEUE_ID.key: queue_id, MAILBOX.key: mailbox, CLIENT.key: address}
        yield host, f"{line}sasl_method=PLAIN, sasl_username={mailbox}", fields
        result = next(self.failures) if rng.random() < 0.1 else SENT
        is_blocked = is_incident and rng.random() < 0.6
        yield from self.queued(rng, host, queue_id, mailbox, recipient, BLOCKED if is_blocked else result)

    def queued(self, rng, host, queue_id, sender, recipient, result):
        fields, size = {QUEUE_ID.key: queue_id}, int(rng.lognormvariate(10, 1.6))
        message_id = f"{values.uuid(rng)}@{sender.partition('@')[2]}"
        yield host, f"postfix/cleanup[{rng.randrange(3000, 3050)}]: {queue_id}: message-id=<{message_id}>", fields
        line = f"postfix/qmgr[912]: {queue_id}: from=<{sender}>, size={size}, nrcpt=1 (queue active)"
        yield host, line, fields | {"mail.size_bytes": size}
        yield self.delivery(rng, host, queue_id, recipient, result)
        if result[0] != "deferred":
            yield host, f"postfix/qmgr[912]: {queue_id}: removed", fields

    def delivery(self, rng, host, queue_id, recipient, result):
        (status, code, reply), domain = result, recipient.partition("@")[2]
        delay = round(rng.lognormvariate(0 if status == "sent" else 3, 1.2), 2)
        line = f"postfix/smtp[{rng.randrange(4000, 4300)}]: {queue_id}: to=<{recipient}>, relay=mx.{domain}:25, "
        fields = {QUEUE_ID.key: queue_id, STATUS.key: status, DOMAIN.key: domain, "mail.delay_seconds": delay}
        return host, f"{line}delay={delay}, dsn={code}, status={status} ({reply})", fields

    def imap(self, rng, is_incident):
        host, (mailbox, address) = self.host("dovecot"), next(self.mailboxes)
        session, fields = rng.randbytes(8).hex(), {MAILBOX.key: mailbox, CLIENT.key: address}
        line = f"imap-login: Login: user=<{mailbox}>, method=PLAIN, rip={address}, TLS, session=<{session}>"
        yield host, line, fields
        reason = "Logged out" if rng.random() < 0.9 else f"Connection closed: read {COMMON_WORD}"
        traffic = f"in={int(rng.lognormvariate(6, 1))} out={int(rng.lognormvariate(9, 2))} deleted=0 expunged=0"
        yield host, f"imap({mailbox})<{session}>: Disconnected: {reason} {traffic}", {MAILBOX.key: mailbox}

    def webmail(self, rng, is_incident):
        host, (mailbox, address) = self.host("webmail"), next(self.mailboxes)
        agent = f"Mozilla/5.0 (Windows NT 10.0; Win64; x64) Chrome/{rng.randint(138, 143)}.0.0.0 Safari/537.36"
        for action in values.take(self.actions, rng.randint(1, 8)):
            status = rng.choices((200, 304, 401, 502), (85, 12, 2, 20 if is_incident else 0.2))[0]
            request = f"GET /?_task=mail&_action={action}&_uid={rng.randrange(90_000)} HTTP/2.0"
            line = f'{address} - {mailbox} "{request}" {status} {int(rng.lognormvariate(8, 1.3))} "{agent}"'
            yield host, line, {MAILBOX.key: mailbox, CLIENT.key: address, HTTP_STATUS.key: status}

    def password_guess(self, rng, is_incident):
        mailbox, address = next(self.mailboxes)
        address = f"203.0.113.{int(255 ** rng.random())}" if is_incident else address
        line = f"imap-login: Disconnected (auth failed, 1 attempts in {rng.randint(2, 9)} secs): user=<{mailbox}>, "
        yield self.host("dovecot"), f"{line}method=PLAIN, rip={address}", {MAILBOX.key: mailbox, CLIENT.key: address}

    def host(self, service):
        return self.rng.choice(self.hosts[service])


def mail_records(rng, timeline):
    """Interleaves the sessions. The rare records are the delivery attempts of a message that is stuck in a queue."""
    provider = MailProvider(rng)
    relay = provider.host("postfix-relay")
    sessions = [iter(())] * CONCURRENT_SESSIONS
    for time, is_rare, is_incident in with_incident(timeline):
        slot = rng.randrange(CONCURRENT_SESSIONS)
        if is_rare:
            record = provider.delivery(rng, relay, STUCK_QUEUE_ID, "invoices@example.org", EXPIRED)
        elif not (record := next(sessions[slot], None)):
            sessions[slot] = provider.session(is_incident)
            record = next(sessions[slot])
        yield Item(time, *record)


RELAY, DOVECOT = Equals(SERVICE, "postfix-relay"), Equals(SERVICE, "dovecot")
MAIL_QUESTIONS = [
    Newest("tail of one host", [Equals(HOST, "postfix-mx-1.dc2.example.com")]),
    Newest("history of a queue id", [Equals(QUEUE_ID, STUCK_QUEUE_ID)]),
    Newest("recipient in the text", [LineHas("invoices@example.org")]),
    Newest("address in any field", [AnyFieldHas(ATTACKER)]),
    Newest("crashes, of which there are none", [LineHas("segfault")]),
    Newest("bounces of the relays", [RELAY, Equals(STATUS, "bounced")]),
    Newest("very large messages", [AtLeast(attribute("mail.size_bytes"), 2_000_000)]),
    Count("volume by service, per minute", by=SERVICE, step=60),
    Count("deliveries by status, per minute", [Exists(STATUS)], by=STATUS, step=60),
    Count("failed logins per minute", [DOVECOT, LineHas("auth failed")], step=60),
    Count("timeouts by host", [LineHas(COMMON_WORD)], by=HOST),
    Count("webmail errors by status", [Equals(SERVICE, "webmail"), AtLeast(HTTP_STATUS, 400)], by=HTTP_STATUS),
    Count("count of slow deliveries", [AtLeast(attribute("mail.delay_seconds"), 30)]),
    Count("deferrals by domain", [RELAY, Equals(STATUS, "deferred")], by=DOMAIN),
    Count("top sources of failed logins", [DOVECOT, LineHas("auth failed")], by=CLIENT, top=10),
    Count("most active mailboxes", [Exists(MAILBOX)], by=MAILBOX, top=20),
]

ROUTE, CITY, TRIP, USER = attribute("http.route"), attribute("city.id"), attribute("trip.id"), attribute("user.id")
ERROR, MESSAGE, QUERY = attribute("error.type"), attribute("exception.message"), attribute("db.query.text")
POD, VERSION, SERVER = resource("k8s.pod.name"), resource("service.version"), attribute("server.address")
RIDE_PODS = {"gateway": 24, "locations": 16, "trips": 10, "routing": 12, "pricing": 6, "dispatch": 6, "payments": 4}
STATEMENTS = {
    "SELECT": "SELECT t.state, t.driver_id, d.plate FROM trips t JOIN drivers d ON d.id = t.driver_id WHERE t.id = $1",
    "INSERT": "INSERT INTO trips (id, rider_id, quote_id, pickup, dropoff, state) VALUES ($1, $2, $3, $4, $5, $6)",
    "UPDATE": "UPDATE trips SET state = $2, fare_cents = $3, ended_at = now() WHERE id = $1 AND state = $4",
}
# The weight of each request, and the service and name of each of its child spans.
REQUESTS = {
    "PUT /v2/location": (52, ("gateway GET session", "locations GEOADD drivers", "locations send positions")),
    "GET /v2/trips/{id}": (26, ("gateway GET session", "trips SELECT trips", "routing Routing/GetEta")),
    "POST /v2/quotes": (14, ("routing Routing/GetRoute", "locations GEOSEARCH drivers", "pricing Pricing/Quote")),
    "POST /v2/trips": (4.5, ("payments POST /authorizations", "trips INSERT trips", "dispatch Dispatch/Match")),
    "POST /v2/trips/{id}/end": (3.5, ("trips UPDATE trips", "payments POST /captures", "trips send receipts")),
}
RARE_ERROR = ("InvalidState", "fare is negative after applying a promotion")


def ride_pods(rng, service, count):
    """Returns the resources of a service. The first pod is a canary."""
    sdk = {"k8s.namespace.name": "rides", "telemetry.sdk.language": "java" if service == "payments" else "go"}
    pods = enumerate(values.pods(rng, count, [service]))
    return [pod | sdk | {VERSION.key: "4.17.2" if number else "4.18.0"} for number, pod in pods]


def call_attributes(rng, service, name):
    operation, _, target = name.partition(" ")
    if service == "payments":
        server = f"psp-{rng.choice('aaabbc')}.example.net"
        return {SERVER.key: server, "url.path": target, "payment.amount_cents": int(rng.lognormvariate(7.3, 0.6))}
    if operation in STATEMENTS:
        server = f"trips-db-{rng.randrange(8)}.example.com"
        return {"db.system.name": "postgresql", SERVER.key: server, QUERY.key: STATEMENTS[operation]}
    if operation == "send":
        position = {"messaging.destination.partition.id": str(rng.randrange(48))}
        return {"messaging.system": "kafka", "messaging.destination.name": target} | position
    if target:
        server = f"redis-{rng.randrange(6)}.example.com"
        return {"db.system.name": "redis", SERVER.key: server, QUERY.key: f"{name} ?"}
    details = {"route.distance_meters": int(rng.lognormvariate(8.3, 0.8))}
    if service == "pricing":
        details["pricing.surge"] = round(max(1.0, rng.gauss(1, 0.5)), 1)
    return {"rpc.system": "grpc", "rpc.method": name} | details


def call_error(rng, pod, attributes, is_incident):
    """Returns the type and message, or None. A canary is faulty, and a payment provider fails during the incident."""
    server = attributes.get(SERVER.key, pod[SERVICE.key])
    if rng.random() < (0.7 if is_incident and server == "psp-a.example.net" else 0.002):
        return "DeadlineExceeded", f"call {server}: read tcp {values.ip_address(rng)}: i/o {COMMON_WORD}"
    if pod[SERVICE.key] == "pricing" and pod[VERSION.key] == "4.18.0" and rng.random() < 0.15:
        return "Internal", f"no tariff for zone {rng.randrange(5000)}: runtime error: nil pointer dereference"
    if pod[SERVICE.key] == "dispatch" and rng.random() < 0.06:
        return "NotFound", f"no driver accepted within {rng.randint(2, 8)} km after {rng.randint(1, 12)} offers"
    return None


def ride_user(rng, number):
    system = rng.choice(("Android", "Android", "iOS"))
    agent = f"Rides/8.{40 - int(rng.expovariate(0.4))}.{rng.randrange(3)} ({system} {rng.randint(13, 18)})"
    return {USER.key: f"user-{number}", CLIENT.key: values.ip_address(rng), "user_agent.original": agent}


def ride_spans(rng, timeline):
    """Yields a request to the gateway, followed by its calls. The rare spans are failed attempts to end one trip."""
    pods = {service: ride_pods(rng, service, count) for service, count in RIDE_PODS.items()}
    cities = values.zipf(rng, (f"city-{number}" for number in range(120)))
    # Each user has a city and a current trip.
    users = [(ride_user(rng, number), next(cities), values.uuid(rng)) for number in range(30_000)]
    requests = values.uniform(rng, [name for name, (weight, _) in REQUESTS.items() for _ in range(int(2 * weight))])
    for elements in itertools.batched(with_incident(timeline), SPANS_PER_TRACE):
        times, rare_flags, (is_incident, *_) = zip(*elements)
        is_rare = any(rare_flags)
        request = "POST /v2/trips/{id}/end" if is_rare else next(requests)
        method, route = request.split()
        # The active users change during the hour.
        progress = (times[0] - timeline.start_unix_nano) / (SECONDS * 10**9)
        user, city, trip = users[0 if is_rare else int(len(users) * (0.8 * progress + 0.2 * rng.random()))]
        trip = RARE_ID if is_rare else trip
        context = {CITY.key: city} | ({TRIP.key: trip} if "trips" in route else {})

        children, status = [], rng.choices((200, 401, 429), (97, 2, 1))[0]
        for time, call in zip(times[1:], REQUESTS[request][1]):
            service, name = call.split(" ", 1)
            pod, attributes = rng.choice(pods[service]), call_attributes(rng, service, name)
            error = RARE_ERROR if is_rare and not children else call_error(rng, pod, attributes, is_incident)
            if error:
                attributes |= {ERROR.key: error[0], MESSAGE.key: error[1]}
                status = {"DeadlineExceeded": 504, "NotFound": 409}.get(error[0], 500)
            children.append(Item(time, pod, name, context | attributes))

        http = {"http.request.method": method, ROUTE.key: route, "url.path": route.replace("{id}", trip)}
        http |= {HTTP_STATUS.key: status, "http.request.header.x-request-id": (values.uuid(rng),)}
        yield Item(times[0], rng.choice(pods["gateway"]), request, http | user | context)
        yield from children


GATEWAY, PAYMENTS, SERVER_ERROR = Equals(SERVICE, "gateway"), Equals(SERVICE, "payments"), AtLeast(HTTP_STATUS, 500)
RIDE_QUESTIONS = [
    Newest("traces of one service", [Equals(SERVICE, "dispatch")]),
    Newest("traces of a trip", [Equals(TRIP, RARE_ID)]),
    Newest("traces of a user", [Equals(USER, "user-12345")]),
    Newest("failed bookings in a city", [Equals(ROUTE, "/v2/trips"), Equals(CITY, "city-2"), SERVER_ERROR]),
    Newest("large payments", [PAYMENTS, AtLeast(attribute("payment.amount_cents"), 6000)]),
    Newest("word in exceptions", [FieldHas(MESSAGE, "tariff")]),
    Newest("rare word in any field", [AnyFieldHas("promotion", (MESSAGE,))]),
    Count("spans by service, per minute", by=SERVICE, step=60),
    Count("requests by status, per minute", [GATEWAY, Exists(ROUTE)], by=HTTP_STATUS, step=60),
    Count("server errors by route", [GATEWAY, SERVER_ERROR], by=ROUTE),
    Count("payment timeouts by provider, per minute", [PAYMENTS, FieldHas(MESSAGE, COMMON_WORD)], by=SERVER, step=60),
    Count("pricing errors by version", [Equals(SERVICE, "pricing"), Exists(ERROR)], by=VERSION),
    Count("count of joins", [Equals(attribute("db.system.name"), "postgresql"), FieldHas(QUERY, "JOIN")]),
    Count("surge quotes by city", [AtLeast(attribute("pricing.surge"), 2)], by=CITY),
    Count("pods with the most errors", [Exists(ERROR)], by=POD, top=10),
    Count("most active users", [GATEWAY, Exists(USER)], by=USER, top=20),
]
SHAPES = [
    Shape("mail", "the servers of a mail provider", "logs", 1_000_000, mail_records, MAIL_QUESTIONS),
    Shape("rides", "requests to a ride-hailing backend", "traces", 600_000, ride_spans, RIDE_QUESTIONS),
]
