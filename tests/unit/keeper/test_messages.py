"""Messages survive a round trip, and malformed ones raise only the documented errors."""

import base64
import contextlib
import struct

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from failoverd.core.facts.keeper import KeeperReport, KeeperState, KeptWal
from failoverd.core.facts.values import Lsn
from failoverd.keeper import control, protocol
from failoverd.keeper.authentication import Authentication, LoginError, saslprep
from failoverd.keeper.protocol import MessageReader, ProtocolError

SEEDED = settings(
    max_examples=60, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True
)
TEXT = st.lists(st.sampled_from('a \n"\\\0ü\u2028'), max_size=8).map("".join)
POSITIONS = st.integers(0, (1 << 64) - 1)


def split(data, chunk_bytes):
    reader, messages = MessageReader(), []
    while data:
        space = reader.space()
        count = min(chunk_bytes, len(data), len(space))
        assert count
        space[:count], data = data[:count], data[count:]
        reader.commit(count)
        messages += [(kind, bytes(body)) for kind, body in iter(reader.next_message, None)]
    return messages


@SEEDED
@given(st.lists(st.tuples(st.binary(min_size=1, max_size=1), st.binary())), st.integers(1, 50))
def test_messages_are_the_same_however_the_stream_is_cut(messages, chunk_bytes):
    assert split(b"".join(protocol.encode(*m) for m in messages), chunk_bytes) == messages


def test_longest_wal_messages_fit_the_buffer():
    messages = [(b"d", bytes([n]) * (25 + (1 << 20))) for n in range(3)]
    assert split(b"".join(protocol.encode(*m) for m in messages), 700_000) == messages


@pytest.mark.parametrize("length", [-1, 0, 3, protocol.LONGEST_MESSAGE + 1])
def test_impossible_length_is_refused_before_its_body_arrives(length):
    with pytest.raises(ProtocolError, match="invalid length"):
        split(b"d" + struct.pack("!i", length), 5)


@SEEDED
@given(st.sampled_from([b"", b"w", b"k", b"\0\1", b"\0\2\0\0\0"]), st.binary(max_size=40))
def test_arbitrary_bytes_raise_only_protocol_errors(prefix, rest):
    data = prefix + rest
    assert isinstance(protocol.parse_error(data), protocol.ServerError)
    for parse in (protocol.parse_row, protocol.parse_keepalive, lambda data: split(data, 7)):
        with contextlib.suppress(ProtocolError):
            parse(data)


@SEEDED
@given(POSITIONS, POSITIONS, st.binary())
def test_wal_message_is_taken_only_when_it_is_complete(position, end, data):
    reader = MessageReader()
    for byte in protocol.encode(b"d", b"w" + struct.pack("!QQq", position, end, 0) + data):
        assert reader.next_wal() is None
        reader.space()[0] = byte
        reader.commit(1)
    assert reader.next_wal() == (position, end, data)
    assert reader.next_message() is None


@SEEDED
@given(st.lists(st.none() | TEXT, max_size=5), st.integers(1, 9))
def test_row_is_parsed_only_if_it_is_whole(columns, cut):
    body = struct.pack("!H", len(columns)) + b"".join(
        b"\xff" * 4 if text is None else struct.pack("!i", len(text.encode())) + text.encode()
        for text in columns
    )
    assert protocol.parse_row(body) == tuple(text or "" for text in columns)
    for damaged in (body[:-cut], body + bytes(cut)):
        with pytest.raises(ProtocolError):
            protocol.parse_row(damaged)


@SEEDED
@given(st.dictionaries(st.integers(1, 99), POSITIONS))
def test_history_file_gives_the_beginning_of_each_timeline(ends):
    parents = sorted(ends)
    text = "# a comment\n" + "".join(f"{t}\t{Lsn(ends[t])}\tno target\n\n" for t in parents)
    beginnings = [0, *(ends[t] for t in parents)]
    assert protocol.parse_history(text, 100) == tuple(zip([*parents, 100], beginnings, strict=True))


@SEEDED
@given(st.lists(st.sampled_from(["1", "2", "9", "\t", "\n", "0/A", "/", "#", "²", "-"])))
def test_accepted_history_is_in_order(pieces):
    with contextlib.suppress(ProtocolError):
        timelines = [timeline for timeline, _ in protocol.parse_history("".join(pieces), 5)]
        assert timelines == sorted(set(timelines))
        assert timelines[-1] == 5


@pytest.mark.parametrize("text", ["", "0", "3MB", "2GB", "512kB", "16 MB", "-16MB"])
def test_impossible_segment_size_is_refused(text):
    with pytest.raises(ProtocolError):
        protocol.parse_size(text, 1 << 20, 1 << 30)


def request(code, data=b""):
    return struct.pack("!i", code) + data


def scram_login():
    login = Authentication("user", "pencil")
    return login, login.answer(request(10, b"SCRAM-SHA-256\0\0")).rpartition(b"r=")[2]


@SEEDED
@given(st.lists(st.tuples(st.sampled_from([0, 2, 7, 10, 11, 12, -1]), st.binary()), max_size=3))
def test_scram_login_never_succeeds_without_the_servers_proof(requests):
    login, nonce = scram_login()
    assert login.answer(request(11, b"r=" + nonce + b"x,s=" + base64.b64encode(b"salt") + b",i=1"))
    for code, data in [*requests, (0, b"")]:
        with pytest.raises((LoginError, ProtocolError)):
            login.answer(request(code, data))


@SEEDED
@given(st.binary(max_size=20), st.binary(max_size=8), st.sampled_from([b"0", b"99999999", b"x"]))
def test_invalid_scram_challenge_is_refused(nonce, salt, iterations):
    login, ours = scram_login()
    for challenge in (
        b"r=" + nonce + b",s=c2FsdA==,i=1",
        b"r=" + ours + b",s=" + salt + b",i=" + iterations,
        b"r=" + ours + b",s=c2Fsd,i=1",
    ):
        with pytest.raises(ProtocolError):
            login.answer(request(11, challenge))


@pytest.mark.parametrize(
    ("password", "prepared"),
    [("I\u00adX", "IX"), ("\u2168", "IX"), ("\u00aa\7", "\u00aa\7"), ("\u0627\u00b9",) * 2],
)
def test_password_is_normalized_unless_it_is_prohibited(password, prepared):
    assert saslprep(password) == prepared


SOURCES = st.builds(control.Source, TEXT, POSITIONS, TEXT, st.none() | TEXT, TEXT, POSITIONS)
LSNS = st.builds(Lsn, POSITIONS)
WALS = st.builds(KeptWal, TEXT, TEXT, st.integers(1, 9), LSNS, LSNS, LSNS)


@SEEDED
@given(st.builds(control.Order, TEXT, POSITIONS, TEXT, st.none() | SOURCES, st.none() | POSITIONS))
@pytest.mark.long
def test_order_is_one_line_that_decodes_to_itself(order):
    (line,) = control.encode_order(order).splitlines()
    assert control.decode_order(line) == order


@SEEDED
@given(
    st.builds(
        KeeperReport,
        st.sampled_from(KeeperState),
        st.none() | WALS,
        TEXT,
        set_aside=st.tuples(TEXT),
    )
)
@pytest.mark.long
def test_report_is_one_line_that_decodes_to_itself(report):
    (line,) = control.encode_report(3, report).splitlines()
    assert control.decode_report(line) == (3, report)
