"""Build a redirect target that runs a command."""

from failoverd.config.redirect_section import RedirectCommand
from failoverd.effects.redirect.command import CommandTarget


def own(tmp_path, text, *, check=False, timeout_s=5.0):
    script = tmp_path / "redirect"
    script.write_text(f"#!/bin/sh\n{text}\n")
    script.chmod(0o755)
    argv = [str(script), "word"]
    return CommandTarget(RedirectCommand(argv=argv, check=check, timeout=f"{timeout_s}s"))
