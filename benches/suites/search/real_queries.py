"""The log queries of the search benchmark for real lines only: the samples of github.com/logpai/loghub.

otelgen names the service of each line after its file. Other files can contain the words below as parts of longer
words or in another case, and then fail the cross-check.
"""

from suites.search import logs
from suites.search.logs import ALL, DROP_ERRORS, LEVEL, SERVICE, Term, count, metric, search

# Occurs once in the samples.
RARE_WORD = "SelectChannelConnectorWithSafeStartup"
SSH = logs.service("OpenSSH_2k.log")
OPENSTACK = logs.service("OpenStack_2k.log")


def searches(period):
    yield search(period, "newest 1000", ALL)
    yield search(period, "newest 100 of a service", SSH, limit=100)
    yield search(period, "absent word", ALL & logs.word("xylophone"))
    yield search(period, "rare word", ALL & logs.word(RARE_WORD))
    yield search(period, "rare word, any case", ALL & logs.word_in_any_case(RARE_WORD.lower()))
    yield search(period, "rare substring", ALL & logs.substring("ConnectorWithSafe"))
    yield search(period, "common word", ALL & logs.word("PacketResponder"))
    yield search(period, "common phrase", ALL & logs.phrase("Received connection request"))
    yield search(period, "newest without a word", ALL & logs.without_word("PacketResponder"))
    both = ALL & logs.word("PacketResponder") & logs.word("rhost")
    yield search(period, "two common words that never meet", both, limit=100)
    pattern = "Failed password for (root|invalid user [a-z]+) from [0-9.]+ port"
    yield search(period, "regex", ALL & logs.regex(pattern, "password"), limit=100)


def counts(period):
    yield count(period, "count", ALL)
    yield count(period, "count of a common word", ALL & logs.word("PacketResponder"))
    yield count(period, "count of an uncommon word", ALL & logs.word("parity"))
    yield count(period, "count of a word in one of its cases", ALL & logs.phrase("FATAL"))
    yield count(period, "count of a word, any case", ALL & logs.word_in_any_case("warning"))
    yield count(period, "count of a substring", ALL & logs.substring("Exception"))
    yield count(period, "count without a word", ALL & logs.without_word("rhost"))
    yield count(period, "count of a word without another", ALL & logs.word("rhost") & logs.without_word("LabSZ"))
    yield count(period, "count of a common phrase", ALL & logs.phrase("Failed password"))
    yield count(period, "count, regex of alternatives", ALL & logs.any_word("denied", "parity", "preauth"))
    yield count(period, "count, regex with numbers", ALL & logs.regex("status: [45][0-9]+ len", "status"))


def volumes(period):
    yield metric(period, "volume by service", ALL, SERVICE)
    yield metric(period, "volume by level", ALL & DROP_ERRORS, LEVEL, step=60)
    yield metric(period, "bytes by service", ALL, SERVICE, logs.BYTES)
    yield metric(period, "volume of a word by service", ALL & logs.word("rhost"), SERVICE)
    yield metric(period, "volume of a word by service, any case", ALL & logs.word_in_any_case("kernel"), SERVICE)
    yield metric(period, "volume of a phrase", ALL & logs.phrase("Received disconnect"), step=60)


def extractions(period):
    address = Term("address", "address", "extract(Body, ' from ([^ ]*) port ')")
    parser = logs.parsed('pattern "<_> from <address> port <_>"', 'extract " from <address> port "')
    failures = SSH & logs.phrase("Failed password") & parser
    yield metric(period, "pattern, top 10 addresses", failures, address, step=None, top=10)
    status = Term("status", "status", "extract(Body, ' status: ([^ ]*) len: ')")
    parser = logs.parsed(
        'pattern "<_> status: <status> len: <_>"', 'extract " status: <status> len: "', logs.exists(status)
    )
    yield metric(period, "pattern, volume by status", OPENSTACK & parser, status)
    host = Term("host", "host", "extract(Body, 'rhost=([^ ]+)')")
    parser = logs.parsed('regexp "rhost=(?P<host>[^ ]+)"', 'extract_regexp "rhost=(?P<host>[^ ]+)"', logs.exists(host))
    yield metric(period, "regexp, top 10 hosts", ALL & logs.word("rhost") & parser, host, step=None, top=10)


def fixed(period):
    return [*searches(period), *counts(period), *volumes(period), *extractions(period)]
