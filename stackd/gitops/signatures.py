"""Commits that somebody must have signed: git checks them with the keys that the source's owner has named.

The keys are part of the source, never of its repository: whoever may push would else choose who may sign.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from stackd.base.errors import Problem, Retry, StackdError

UNSIGNED = "source.unsigned"

MAX_BYTES = 64 * 1024

TIMEOUT_SECONDS = 30.0

_PGP = re.compile(r"-----BEGIN PGP PUBLIC KEY BLOCK-----.*?-----END PGP PUBLIC KEY BLOCK-----", re.DOTALL)
_SSH = re.compile(r"[^\s#]\S*\s+(?:\S+\s+)*?(?:ssh|ecdsa|sk)-\S+\s+AAAA\S+.*")
"""Who, perhaps options, and a public key (ssh-keygen(1), ALLOWED SIGNERS)."""


def checked_signers(text: str) -> str:
    """`text` if it says who may sign commits: lines as ssh's file of allowed signers has them, public keys of PGP, or both; ""
    is nobody in particular. Raises StackdError("source.signers.bad")."""
    if not text.strip():
        return ""
    lines = [line for line in _ssh_lines(text) if not _SSH.fullmatch(line)]
    if lines or len(text) > MAX_BYTES:
        why = f'"{lines[0][:60]}" names no signer' if lines else f"the file has more than {MAX_BYTES >> 10} KiB"
        hint = "a line is `ann@example.org ssh-ed25519 AAAA...`; `gpg --armor --export ann@example.org` prints a key of PGP"
        raise StackdError("source.signers.bad", why, hint=hint)
    return text


def _ssh_lines(text: str) -> list[str]:
    lines = (line.strip() for line in _PGP.sub("", text).splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def keep_signers(home: Path, signers: str) -> tuple[str, ...]:
    """Put the keys where git looks for them, below its own `home`, in place of those of before; the options that it needs.
    Blocking. Raises StackdError("source.signers.unusable")."""
    allowed, keyring = home / "allowed_signers", home / ".gnupg"
    allowed.write_text("".join(f"{line}\n" for line in _ssh_lines(signers)))
    for known in keyring.glob("pubring*"):
        known.unlink()
    if keys := _PGP.findall(signers):
        keyring.mkdir(mode=0o700, exist_ok=True)
        command = ["gpg", "--batch", "--quiet", "--no-autostart", "--homedir", str(keyring), "--import"]
        try:
            subprocess.run(command, input="\n".join(keys).encode(), capture_output=True, timeout=TIMEOUT_SECONDS, check=True)
        except FileNotFoundError as exc:
            raise StackdError("source.signers.unusable", "there is no gpg on this host", hint="install gnupg") from exc
        except subprocess.SubprocessError as exc:
            said = (getattr(exc, "stderr", None) or b"").decode(errors="replace").strip().splitlines()
            message = f"gpg takes none of the keys: {said[0] if said else exc}"
            raise StackdError("source.signers.unusable", message, retry=Retry.LATER) from exc
    return "-c", f"gpg.ssh.allowedSignersFile={allowed}"


def unsigned(commit: str, error: StackdError) -> Problem:
    """What is said of a commit whose signature git doesn't confirm, for the reason that git gives in `error`."""
    is_bare = error.message.endswith("exit status 1")  # git says nothing more of a commit without a signature
    message = f"commit {commit[:12]} isn't signed by anybody who may: {'it has no signature' if is_bare else error.message}"
    hint = "sign it (`git commit --amend -S`), or name its signer: `stackd source update NAME --signers FILE`"
    return Problem(UNSIGNED, message, hint=hint)
