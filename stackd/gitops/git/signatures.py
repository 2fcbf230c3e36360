"""Commit signature verification: git checks each commit against the public keys that are allowed to sign for its repository.

The keys are stored in the cluster, never in the repository. Otherwise anyone with push access could add a signer.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from stackd.base.errors import Problem, Retry, StackdError
from stackd.gitops.git.command import SilentGitFailure

UNSIGNED = "source.unsigned"

MAX_BYTES = 64 * 1024

TIMEOUT_SECONDS = 30.0

_PGP = re.compile(r"-----BEGIN PGP PUBLIC KEY BLOCK-----.*?-----END PGP PUBLIC KEY BLOCK-----", re.DOTALL)
_SSH = re.compile(r"[^\s#]\S*\s+(?:\S+\s+)*?(?:ssh|ecdsa|sk)-\S+\s+AAAA\S+.*")
"""A line of an allowed signers file: principal, optional options and public key (ssh-keygen(1), ALLOWED SIGNERS)."""


def validate_signers(text: str) -> str:
    """Validate a list of signers: ssh allowed signers lines, PGP public keys, or both. "" requires no signature.

    Raises StackdError `source.signers.bad`.
    """
    if not text.strip():
        return ""
    lines = [line for line in _ssh_lines(text) if not _SSH.fullmatch(line)]
    if lines or len(text) > MAX_BYTES:
        why = f'"{lines[0][:60]}" is not a valid signer' if lines else f"the signers file is larger than {MAX_BYTES >> 10} KiB"
        hint = "use lines like `ann@example.org ssh-ed25519 AAAA...`, or a PGP key from `gpg --armor --export ann@example.org`"
        raise StackdError("source.signers.bad", why, hint=hint)
    return text


def _ssh_lines(text: str) -> list[str]:
    lines = (line.strip() for line in _PGP.sub("", text).splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def install_signers(home: Path, signers: str) -> tuple[str, ...]:
    """Install the signers' keys in git's `home`, replacing the previous ones, and return the git options that use them.

    Blocks. Raises StackdError `source.signers.unusable`.
    """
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
            raise StackdError("source.signers.unusable", "gpg is not installed on this host", hint="install gnupg") from exc
        except subprocess.SubprocessError as exc:
            stderr_lines = (getattr(exc, "stderr", None) or b"").decode(errors="replace").strip().splitlines()
            message = f"gpg failed to import the signers' keys: {stderr_lines[0] if stderr_lines else exc}"
            raise StackdError("source.signers.unusable", message, retry=Retry.LATER) from exc
    return "-c", f"gpg.ssh.allowedSignersFile={allowed}"


def unsigned_problem(commit: str, error: StackdError) -> Problem:
    """Return the problem to report for a commit that failed `git verify-commit` with `error`."""
    has_no_signature = isinstance(error, SilentGitFailure)  # git prints nothing for an unsigned commit
    cause = "it has no signature" if has_no_signature else error.message
    message = f"commit {commit[:12]} is not signed by an allowed signer: {cause}"
    hint = "sign the commit (`git commit --amend -S`), or allow its signer: `stackd source update NAME --signers FILE`"
    return Problem(UNSIGNED, message, hint=hint)
