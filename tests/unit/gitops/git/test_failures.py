"""The summary of git's error output has the other side's words, and leads to the right hint."""

from __future__ import annotations

import pytest

from stackd.gitops.git.failures import Cause, cause_of, summarize

GIT = """\
fatal: Could not read from remote repository.

Please make sure you have the correct access rights
and the repository exists.
"""

KEY_EXCHANGE = """\
** WARNING: connection is not using a post-quantum key exchange algorithm.
** This session may be vulnerable to "store now, decrypt later" attacks.
** The server may need to be upgraded. See https://openssh.com/pq.html
"""

CHANGED_KEY = """\
@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@
@    WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED!     @
@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@@
IT IS POSSIBLE THAT SOMEONE IS DOING SOMETHING NASTY!
Someone could be eavesdropping on you right now (man-in-the-middle attack)!
It is also possible that a host key has just been changed.
The fingerprint for the ED25519 key sent by the remote host is
SHA256:abc.
Please contact your system administrator.
Add correct host key in /proc/7/fd/9 to get rid of this message.
Offending ED25519 key in /proc/7/fd/9:1
  remove with:
  ssh-keygen -f "/proc/7/fd/9" -R "forge.test"
Host key for forge.test has changed and you have requested strict checking.
Host key verification failed.
"""

NO_PROJECT = "remote: ERROR: The project you were looking for could not be found or you don't have permission to view it"
NO_KEY_TYPE = "Unable to negotiate with 192.0.2.1 port 22: no matching host key type found. Their offer: ssh-rsa"


@pytest.mark.parametrize("warning", ["", KEY_EXCHANGE])
@pytest.mark.parametrize(
    ("stderr", "words", "cause"),
    [
        (
            CHANGED_KEY,
            (
                "The fingerprint for the ED25519 key sent by the remote host is SHA256:abc; "
                "Host key for forge.test has changed and you have requested strict checking; Host key verification failed"
            ),
            Cause.HOST_KEY,
        ),
        (f"remote: \nremote: ======\nremote: \n{NO_PROJECT}.\nremote: \nremote: ======\n", NO_PROJECT, Cause.ACCESS),
        (
            "error:\nerror: Key 2 is not authorized to read a/b.\nerror:\n",
            "error: Key 2 is not authorized to read a/b",
            Cause.ACCESS,
        ),
        ("git@forge.test: Permission denied (publickey).\r\n", "git@forge.test: Permission denied (publickey)", Cause.KEY),
        ("remote: Public key authentication failed.\n", "remote: Public key authentication failed", Cause.KEY),
        (f"{NO_KEY_TYPE}\n", NO_KEY_TYPE, None),
    ],
)
def test_summary_has_the_cause_without_frames_and_warnings(warning, stderr, words, cause) -> None:
    summary = summarize(warning + stderr + GIT)
    assert (summary, cause_of(summary)) == (f"{words}; Could not read from remote repository", cause)


def test_long_output_is_cut_but_keeps_the_line_that_decides_the_hint() -> None:
    advice = "".join(f"remote: advice {number}\n" for number in range(100))
    summary = summarize(f"remote: access denied\n{advice}{GIT}")
    assert summary.startswith("remote: access denied; remote: advice 96;")
