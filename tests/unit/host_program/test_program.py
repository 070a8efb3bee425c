"""The script that is sent to a host's shell, and the parsing of its answer."""

import base64
import re
import subprocess
from dataclasses import fields, replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from failoverd.core.facts.cluster import ControlState, Guard, Outcome
from failoverd.core.facts.values import Instant, Lsn, NodeName
from failoverd.host_program import program as program_module
from failoverd.host_program.program import (
    program,
    shell_files,
    shell_text,
    source,
    source_for,
    verbs,
)
from failoverd.transport.host import OUTPUT_LIMIT, Call
from failoverd.transport.host_facts import host_facts, is_outdated

FOLDER = Path(program_module.__file__).parent
NONCE = "0123456789abcdef"
STATUS = """\
boot_id=8b4a3c0f-d2e4-4fe8-9442-3505baa0941a
uptime=5467.53
epoch_owned=yes
recorded_timeline=0
start_gate=none
user=postgres
directory_identity=65024:2187930
system_identifier=7711318959800486687
control_state=in production
control_timeline=2
checkpoint_lsn=0/16ED3E0
process=100 S
process=101 T
postmaster_pid=100
postmaster_started=1795431357
listener=yes
guard=ours
guard_epoch=4
guard_incident=4
epoch=5
verdict=seen
"""
OPTIONAL = {
    "checkpoint_lsn",
    "process",
    "postmaster_pid",
    "postmaster_started",
    "guard_epoch",
    "guard_incident",
    "verdict",
}


def call(**arguments):
    return Call(NodeName("pg1"), "status", arguments, NONCE)


def answered(output, exit_status=0):
    return call().answer(exit_status, f"{output}nonce={NONCE}\n", 0.1)


@settings(max_examples=25, deadline=None)
@given(st.text(st.characters(blacklist_characters="\0", blacklist_categories=["Cs"])))
def test_shell_receives_argument_unchanged(value):
    assignments = program({"value": value}).removesuffix(source_for("").encode())
    process = subprocess.run(
        ["sh", "-s"],
        input=assignments + b'printf %s. "$FD_value"\n',
        capture_output=True,
        check=True,
    )
    assert process.stdout == value.encode() + b"."


@pytest.mark.parametrize("name", ["a b", "a;b", "$(a)", "A", "", "1a", "a=b", "a\nb", "a\n"])
def test_invalid_argument_name_is_rejected(name):
    with pytest.raises(ValueError, match="invalid argument for the host program"):
        program({name: "value"})


def test_value_with_nul_is_rejected():
    with pytest.raises(ValueError, match="invalid argument for the host program"):
        program({"value": "a\0b"})


def test_program_includes_every_shell_file():
    files = [f for f in FOLDER.rglob("*.sh") if f.stem not in ("installed", "standalone_gate")]
    assert all(shell_text(file.stem) in source() for file in files)
    assert source().isascii()


def test_every_placeholder_is_filled_in():
    assert re.findall(r"@[A-Z]+@|__[A-Z_]+_CS__", source()) == []


@pytest.mark.parametrize("verb", ["", "nonsense", "sh"])
def test_unknown_verb_is_rejected(verb):
    whole = f"FD_verb={verb} FD_port=1\n{source()}".encode()
    for text in (program({"verb": verb, "port": "1"}), whole):
        process = subprocess.run(["sh", "-s"], input=text, capture_output=True, check=False)
        assert process.returncode == 16
        assert f"unknown verb: {verb}" in process.stdout.decode()


def test_prologue_declares_every_argument_used():
    declared = set(re.findall(r"\{(FD_\w+)=", shell_files()["prologue"].read_text()))
    used = set(re.findall(r"\$\{?(FD_[a-z]\w*)", source()))
    assert {name for name in used if not name.startswith("FD_restore_")} == declared


def run_within_the_program(script):
    functions = source().removesuffix(shell_files()["dispatch"].read_text())
    text = f"FD_port=5432\n{functions}\n{script}\n"
    done = subprocess.run(["sh", "-s"], input=text, capture_output=True, text=True, check=True)
    return done.stdout.splitlines()[1:]


@pytest.mark.parametrize("at", [0, 0xF, 0x1000000, 0xFFFFFFFF, 1 << 32, 0x7EDCBA98_01234567])
def test_lsns_and_segment_names_match_postgresql(at):
    output = run_within_the_program(
        f"WAL_SEGMENT={1 << 24}; name_position {at}; segment_name 171 {at >> 24}\n"
        'echo "$POSITION"; echo "$SEGMENT"'
    )
    assert output == [str(Lsn(at)), f"000000AB{at >> 32:08X}{at >> 24 & 0xFF:08X}"]


SSHD = "0      128    0.0.0.0:22 0.0.0.0:*\n0      128    [::]:22    [::]:*\n"


@pytest.mark.parametrize(
    ("printed", "status", "free"),
    [
        (SSHD, 0, True),
        (f"{SSHD}0 244 127.0.0.53%lo:15432 0.0.0.0:*   \n0 244 *:54321 *:*\n", 0, True),
        (f"{SSHD}0 244 127.0.0.1:5432 0.0.0.0:*\n", 0, False),
        (f"{SSHD}0 244 :::5432 :::*\n", 0, False),
        (f"{SSHD}0 244 0.0.0.0:postgresql 0.0.0.0:*\n", 0, False),
        (f"{SSHD}Cannot open netlink socket: Protocol not supported\n", 0, False),
        (SSHD, 1, False),
        ("", 0, False),
    ],
)
def test_port_is_free_only_if_ss_output_is_fully_understood(printed, status, free):
    script = f"ss() {{ printf %s '{printed}'; return {status}; }}\n! is_port_free || echo free"
    assert run_within_the_program(script) == ["free"] * free


def defined(text):
    return set(re.findall(r"^([a-z]\w*)\(\)", text, re.MULTILINE))


@pytest.mark.long
def test_trimmed_program_defines_every_function_its_verb_calls():
    all_functions = defined(source())
    for verb in verbs():
        sent = source_for(verb)
        included = defined(sent)
        assert f"verb_{verb}" in included
        bodies = sent.partition("\nsay begin")[2].rpartition('\ncommand -v "verb_')[0]
        called = set(
            re.findall(r"(?:^|[;&|!({]|then|do|else)[ \t]*([a-z]\w*)", bodies, re.MULTILINE)
        )
        assert called & all_functions <= included
        subprocess.run(["sh", "-n"], input=sent.encode(), check=True)


def test_every_called_function_exists():
    """The shell reports a missing function only on standard error, and then continues."""
    code = re.sub(r"(?m)^\t*#.*|\\\n", "", source())
    command = r"(?m)(?:^\t+|(?:&&|\|\||[!{;]|\bthen|\bdo|\belse|\bif) |\$\()([a-z]+_\w+)(?=[ ;]|$)"
    # A name in SQL can look like a call, but does not begin with one of these verbs.
    words = ("check", "find", "keep", "make", "print", "read", "run", "say", "take", "write")
    called = {name for name in re.findall(command, code) if name.partition("_")[0] in words}
    assert called - defined(source()) == set()


def test_probe_verbs_send_small_part_of_program():
    assert len(source_for("status")) < len(source()) / 6
    assert len(source_for("reach")) < len(source()) / 15


@pytest.mark.parametrize("verb", ["status", "reach", "dead_man_renew"])
def test_frequent_verb_is_dispatched_in_first_third_of_program(verb):
    early = re.search(rf"^case \$FD_verb in .*\b{verb}\b.*\) \"verb_", source(), re.MULTILINE)
    assert early.start() < len(source()) / 3
    assert defined(source_for(verb)) <= defined(source()[: early.start()])


def test_answer_ending_with_nonce_is_valid_for_any_exit_status():
    for exit_status in (0, 11, 13):
        assert answered("verdict=seen\n", exit_status).outcome is Outcome.OK
    assert answered("", 0).done
    assert not answered("", 11).done


@pytest.mark.parametrize(
    ("exit_status", "output", "outcome"),
    [
        (0, "", Outcome.LOST),
        (0, "verdict=stopped\n", Outcome.LOST),
        (0, "nonce=another\n", Outcome.LOST),
        (0, f"nonce={NONCE}\nverdict=stopped\n", Outcome.LOST),
        (0, f"nonce={NONCE[:-1]}", Outcome.LOST),
        (None, f"verdict=stopped\nnonce={NONCE}\n", Outcome.LOST),
        (-1, f"verdict=stopped\nnonce={NONCE}\n", Outcome.LOST),
        (-9, "", Outcome.LOST),
        (2, "", Outcome.LOST),
        (124, "boot_id=x\n", Outcome.TIMED_OUT),
        (137, "", Outcome.TIMED_OUT),
        (127, "", Outcome.MISCONFIGURED),
        (126, "", Outcome.MISCONFIGURED),
    ],
)
def test_incomplete_answer_is_never_done(exit_status, output, outcome):
    answer = call().answer(exit_status, output, 0.1)
    assert answer.outcome is outcome
    assert not answer.done
    assert host_facts(answer, Instant(0.0)) is None


def test_missing_program_is_not_taken_for_a_refused_login():
    assert call().answer(127, "", 0.1).code == "no_host_program"


def test_login_shell_output_is_ignored():
    noise = "Welcome!\nuser=somebody\nguard=foreign\n"
    answer = answered(f"{noise}begin={NONCE}\nuser=postgres\nguard=none\n")
    assert (answer.field("user"), answer.field("guard")) == ("postgres", "none")
    assert "Welcome" not in answer.run.output


def test_repeated_keys_are_kept_and_absent_keys_are_empty():
    answer = answered("process=1 S\nprocess=2 S\n")
    assert answer.fields["process"] == ("1 S", "2 S")
    assert answer.field("process") == "1 S"
    assert answer.field("absent") == ""


def test_secrets_are_absent_from_command_output_and_repr():
    request = call(
        data_dir="/data",
        restore_primary_conninfo_b64="c2VjcmV0",
        saved_primary_conninfo_b64="c2VjcmV0",
        empty="",
    )
    answer = request.answer(0, f"saved_primary_conninfo_b64=c2VjcmV0\na=b\nnonce={NONCE}\n", 0.1)
    assert answer.field("saved_primary_conninfo_b64") == "c2VjcmV0"
    assert answer.run.command == "status data_dir=/data"
    assert answer.run.output == "a=b"
    assert "c2VjcmV0" not in f"{answer!r} {request!r}"


def test_stored_output_is_bounded():
    assert len(answered("x=" + "y" * 100_000 + "\n").run.output) == OUTPUT_LIMIT


def test_status_is_parsed_into_facts():
    facts = host_facts(answered(STATUS), Instant(7.0))
    assert (facts.seen_at, facts.uptime_s, facts.user) == (7.0, 5467.53, "postgres")
    assert facts.control_state is ControlState.IN_PRODUCTION
    assert facts.checkpoint_lsn == Lsn.parse("0/16ED3E0")
    assert facts.processes == ((100, "S"), (101, "T"))
    assert (facts.postmaster_pid, facts.postmaster_started) == (100, "1795431357")
    assert (facts.listener, facts.guard, facts.guard_epoch, facts.epoch) == (True, Guard.OURS, 4, 5)


def test_unrecognized_control_state_is_unknown():
    text = STATUS.replace("in production", "unrecognized status code")
    assert host_facts(answered(text), Instant(0.0)).control_state is ControlState.UNKNOWN


def test_status_of_stopped_server_is_parsed():
    text = "\n".join(line for line in STATUS.splitlines() if line.partition("=")[0] not in OPTIONAL)
    facts = host_facts(answered(f"{text}\n"), Instant(0.0))
    assert facts == replace(
        facts, processes=(), postmaster_pid=None, postmaster_started="", guard_epoch=None
    )


@pytest.mark.parametrize("key", [line.partition("=")[0] for line in STATUS.splitlines()])
def test_missing_required_key_gives_no_facts(key):
    without = "".join(f"{line}\n" for line in STATUS.splitlines() if line.partition("=")[0] != key)
    facts = host_facts(answered(without), Instant(0.0))
    assert (facts is not None) == (key in OPTIONAL)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("listener=yes", "listener=maybe"),
        ("guard=ours", "guard=somebody's"),
        ("epoch=5", "epoch=five"),
        ("uptime=5467.53", "uptime=long"),
        ("process=101 T", "process=101"),
        ("process=101 T", "process=T 101"),
        ("checkpoint_lsn=0/16ED3E0", "checkpoint_lsn=16ED3E0"),
        ("postmaster_pid=100", "postmaster_pid=-"),
        ("control_timeline=2", "control_timeline="),
        ("user=postgres", "user="),
    ],
)
def test_malformed_value_gives_no_facts(old, new):
    assert old in STATUS
    assert host_facts(answered(STATUS.replace(old, new)), Instant(0.0)) is None


def test_facts_are_parsed_from_refusal():
    assert host_facts(answered(STATUS, 13), Instant(0.0)) is not None
    assert {field.name for field in fields(host_facts(answered(STATUS), Instant(0.0)))}


def test_server_log_line_is_decoded():
    call = Call(NodeName("pg1"), "log", {}, "nonce")
    encoded = base64.b64encode(b"LOG:  selected new timeline ID: 2").decode()
    answer = call.answer(0, f"begin=nonce\nsize=1\nline_b64={encoded}\nnonce=nonce\n", 0.0)
    assert answer.done
    assert answer.run.output == "size=1\nLOG:  selected new timeline ID: 2"
    assert answer.field("line_b64") == encoded


def test_answer_truncated_after_first_line_is_lost():
    assert call().answer(2, f"begin={NONCE}\n", 0.1).outcome is Outcome.LOST


def test_failing_become_command_is_reported_as_misconfiguration():
    refused = call().answer(1, "sudo: a password is required\n", 0.1, become=True)
    assert refused.outcome is Outcome.MISCONFIGURED
    assert refused.run.output == "sudo: a password is required"
    assert call().answer(1, "", 0.1).outcome is Outcome.LOST
    cut_off = call().answer(1, f"begin={NONCE}\n", 0.1, become=True)
    assert cut_off.outcome is Outcome.LOST


@pytest.mark.parametrize(
    ("label", "command"),
    [
        ("postgresql_db_t", "chcon -R -h --reference=/data /data"),
        ("default_t", "restorecon -R /data"),
    ],
)
def test_moved_copy_gets_the_selinux_label_of_its_volume(label, command):
    tools = "".join(f'{name}() {{ echo {name} "$@"; }}\n' for name in ("chcon", "restorecon"))
    script = f"{tools}stat() {{ echo u:r:{label}:s0; }}\nVOLUME_PATH=/data relabel_volume"
    assert run_within_the_program(script) == [command]


@pytest.mark.parametrize(
    ("field", "is_refused"), [("protocol=1", False), ("epoch_owned=no", False), ("", True)]
)
def test_status_without_a_protocol_is_accepted_only_from_the_previous_release(field, is_refused):
    assert is_outdated(answered(STATUS.replace("epoch_owned=yes", field))) is is_refused
