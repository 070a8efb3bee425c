"""Finds code that changes a file in another way than by the durable write of its language.

These are `replace_file` and `put_in_place` in utilities.sh, and durable_file.py.
"""

import ast
import re
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

import pytest

import failoverd

PACKAGE = Path(failoverd.__file__).parent

NOT_SCANNED = ("core/*", "demo/*")
"""The core has no I/O, so its commands are only advice. The demo's cluster is thrown away."""

EXCEPTIONS = {
    "These are the durable writes.": """
        utilities.sh:put_in_place durable_file.py:write_file durable_file.py:put_in_place""",
    "They sync by themselves, in an order that saves time in a failover.": """
        guard.sh:write_marker settings.sh:write_settings dead_man.sh:store_lease""",
    "They need no new block, so that they work on a full disk.": """
        utilities.sh:overwrite_file rejoin.sh:enter guard.sh:hold_at_target guard.sh:note_laid
        watcher_expiry.sh:guard_without_gate""",
    "They move directories, or their entries, and then sync both sides.": """
        copy_volumes.sh:move_* rewind_or_copy.sh:move_into move_aside.sh:act
        keeper/directory.py:move_aside""",
    "They write WAL or slots, which are synced before anything relies on them.": """
        wal_receive.sh:* slot_salvage.sh:* rewind_or_copy.sh:link_or_duplicate
        rewind_or_copy.sh:discard_torn_record
        archive.sh:verb_take_over keeper/directory.py:create keeper/directory.py:extend
        keeper/store.py:_add_segment""",
    "It keeps the original next to a substitute, and put_in_place brings it back.": """
        settings.sh:lend_configuration""",
    "They write logs, caches, probes, locks and links that may be lost or out of date.": """
        utilities.sh:write_note spares.sh:stock_spares standalone_gate.sh:tell_watcher
        private_start.sh:start_postgres service.sh:run_command restore_command.sh:keep_timeline
        virtual_ip.sh:verb_virtual_ip copy.sh:replace_data copy_volumes.sh:is_same_mount
        rehearse.sh:* set_settings.sh:verb_try_settings preconditions.sh:* setup/hosts/shell.py:to
        setup/health/health_responder.sh:* steps/health_responder.sh:share_role
        config_edit.py:load_text probe_peer.sh:*_login_probe status.sh:test_disks""",
    "They only print commands for the operator.": """
        config/files.py:* redirect_rehearsal.py:* start_gate.py:* steps.py:host_program
        maintained_settings.py:*""",
}
"""Maps a reason to the FILE:FUNCTION patterns that may change files in their own way."""

VOLATILE = re.compile(
    r"/dev/|/proc/|\$\{?(SCRATCH|ROOM|RUN|WINDOW)\b"
    r"|\$WORK/(log|progress|replay|stopped|cancel|passfile)\b"
)
"""Matches the files that nothing reads after a boot."""

_TOOL = re.compile(
    r"""(?:^|[;&|({!'`]|\b(?:then|do|else|if|until|exec|sudo|as_\w+)|\$\w+"?|\$\{\w+-\})\s*"""
    r"(?:mv|cp|tee|truncate|rsync|ln +(?:-\w+ +)*-\w*f\w*|install +(?:-(?!d)\w+|[\"$/]\S*)"
    r"|(?:sed|perl) +(?:-\S+ +)*(?:-\w*i|--in-place)\S*|dd(?= [^|;]*of=)|ssh-keygen -[tRf])"
    r" [^;&|]*"
)
_REDIRECTION = re.compile(r"""(?<![-=>\\])>[>|]? ?("[^"]+"|[$/~][^\s;)]*|[\w-]+\.\w+\b)""")
_CREATION = re.compile(r"(?:true|:) >>\S+|exec [78]<>\S+")  # The second form opens a lock.
_UNIT_CHANGE = re.compile(r"\b(?:systemctl|unit|control_unit) (?:enable|disable|mask|unmask)\b")
_NOT_SHELL = re.compile(r"</?\w+[ >]|\$x>|<\$x|\b(SELECT|WHERE)\b|^[A-Z].*\binstall \$x")
_WRITING_CALL = re.compile(
    r".*\.(write_text|write_bytes|rename|renames|truncate|ftruncate)"
    r"|os\.replace|shutil\.(move|copy\w*)"
)
_WRITING_MODE = re.compile(r"O_TRUNC|'(?:[wax]|rb?\+)[bt+]*'")


def changes_file(line: str) -> bool:
    """Return whether a line of shell code writes to anything but a draft or a volatile file."""
    line = _CREATION.sub("", line)
    for tool in _TOOL.finditer(line):
        words = [word for word in tool[0].split() if not re.search("[<>]", word)]
        target = next((word for word in words if word.startswith("of=")), words[-1])
        if not _is_harmless(target):
            return True
    return not all(map(_is_harmless, _REDIRECTION.findall(line)))


def _is_harmless(target: str) -> bool:
    return target.rstrip("\"')").endswith(".new") or bool(VOLATILE.search(target))


def shell_findings(text: str) -> Iterator[tuple[str, str]]:
    """Yield the function and the text of each suspect line."""
    functions: dict[str, list[str]] = {}
    name = ""
    for line in text.replace("\\\n", "").splitlines():
        if match := re.match(r"(\w+)\(\) [{(]", line):
            name = match[1]
        elif line[:1].isalpha():
            name = ""
        functions.setdefault(name, []).append(re.sub(r'^\s*#.*|\s# [^"]*$', "", line).strip())
    for name, lines in functions.items():
        syncs_links = any("sync_unit_links" in line for line in lines)
        for line in lines:
            if changes_file(line) or (_UNIT_CHANGE.search(line) and not syncs_links):
                yield name, line


def python_findings(text: str) -> Iterator[tuple[str, str]]:
    """Yield the function and the text of each suspect call, and of shell code in a string."""
    pending: list[tuple[ast.AST, str]] = [(ast.parse(text), "")]
    while pending:
        node, function = pending.pop()
        match node:
            case ast.Expr(value=ast.Constant()):  # a docstring
                continue
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                function = node.name
            case ast.Call() if _is_write(node):
                yield function, ast.unparse(node)
            case ast.Constant(value=str()) | ast.JoinedStr():
                parts = getattr(node, "values", [node])
                code = "".join(str(p.value) if isinstance(p, ast.Constant) else "$x" for p in parts)
                lines = [] if _NOT_SHELL.search(code) else code.splitlines()
                yield from ((function, line) for line in lines if changes_file(line))
                if _UNIT_CHANGE.match(code) and "sync_unit_links" not in code:
                    yield function, code
                continue
        pending += [(child, function) for child in ast.iter_child_nodes(node)]


def _is_write(call: ast.Call) -> bool:
    name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
    owner = getattr(getattr(call.func, "value", None), "id", "")
    if name == "replace" and isinstance(call.func, ast.Attribute) and len(call.args) == 1:
        return not call.keywords  # Only Path.replace takes a single argument.
    if name == "open":
        return bool(_WRITING_MODE.search(ast.unparse(call)))
    return bool(_WRITING_CALL.fullmatch(f"{owner}.{name}"))


@pytest.mark.long
def test_files_change_only_by_a_durable_write():
    findings = [
        (f"/{file.relative_to(PACKAGE)}:{function}", line)
        for suffix, find in (("sh", shell_findings), ("py", python_findings))
        for file in PACKAGE.rglob(f"*.{suffix}")
        if not any(fnmatch(str(file.relative_to(PACKAGE)), folder) for folder in NOT_SCANNED)
        for function, line in find(file.read_text())
    ]
    allowed = [f"*/{pattern}" for patterns in EXCEPTIONS.values() for pattern in patterns.split()]
    assert [f for f in findings if not any(fnmatch(f[0], pattern) for pattern in allowed)] == []
    unused = [p for p in allowed if not any(fnmatch(place, p) for place, _ in findings)]
    assert unused == []


@pytest.mark.parametrize(
    "line",
    [
        'cat >"$file.new" && mv "$file.new" "$file"',
        'printf %s "$text" >"$file"',
        "echo manual > /etc/postgresql/start.conf",
        'echo "a # b" >>"$file"',
        ': >"$file"',
        """as_owner sed -i 's/a/b/' "$file" 2>/dev/null""",
        '$FD_become sed -E --in-place "$script" "$file"',
        '[ -e "$file" ] || cp -p "$other" "$file"',
        'install -m 644 /dev/stdin "$file"',
        'echo a | tee "$file" >/dev/null',
        'dd if="$other" of="$file" conv=fsync',
        'ln -sf "$other" "$file"',
        """sh -c 'sleep 1; exec mv -f "$1.old" "$1"' sh "$file" </dev/null""",
        'ssh-keygen -t ed25519 -f "$file"',
    ],
)
def test_planted_shell_code_is_found_in_scripts_and_in_python(line):
    assert list(shell_findings(f"act() {{\n\t{line}\n}}\n")) == [("act", line)]
    assert list(python_findings(f"def act():\n    shell.run({line!r})")) == [("act", line)]


def test_change_of_a_unit_is_found_unless_its_links_are_synced():
    assert list(shell_findings("act() { systemctl enable failoverd; }"))
    assert not list(shell_findings("act() { systemctl enable failoverd && sync_unit_links; }"))


@pytest.mark.parametrize(
    "call",
    [
        "file.write_text(text)",
        "(folder / name).write_bytes(data)",
        "new.replace(file)",
        "os.replace(new, file)",
        "os.rename(new, file)",
        "shutil.copy2(other, file)",
        "open(file, 'w')",
        "file.open(mode='ab')",
        "os.open(file, os.O_WRONLY | os.O_TRUNC)",
        "shell.run('systemctl disable --now failoverd')",
        "shell.run(f'mv {new} {file}')",
    ],
)
def test_planted_python_code_is_found(call):
    assert [function for function, _ in python_findings(f"def act():\n    {call}")] == ["act"]
