#!/usr/bin/env bash
# Unpack packages of another Debian release into FOLDER/root, without installing anything.
# apt verifies them with Debian's archive keys, and keeps its state in FOLDER.
#
#   tests/unpack-debian.sh FOLDER SUITE PACKAGE...
set -euo pipefail
folder=$(realpath -m "$1")
suite=$2
shift 2
mkdir -p "$folder"/apt/{lists/partial,cache,packages}
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $suite main" >"$folder/apt/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$folder/apt/sources.list" -o Dir::Etc::SourceParts=/dev/null
  -o "Dir::State::Lists=$folder/apt/lists" -o "Dir::Cache=$folder/apt/cache" -o Acquire::Languages=none
  -o "APT::Sandbox::User=$(id -un)")
"${apt[@]}" update
(cd "$folder/apt/packages" && "${apt[@]}" download "$@")
for package in "$folder"/apt/packages/*.deb; do
  dpkg-deb --extract "$package" "$folder/root"
done
rm -r "$folder/apt"
