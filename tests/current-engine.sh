#!/usr/bin/env bash
# Unpack the Docker Engine and containerd of a newer Debian release into FOLDER, without installing anything.
# apt verifies the packages with Debian's archive keys, and keeps its state in FOLDER. The programs run on Debian 12, with its runc.
#
#   tests/current-engine.sh FOLDER [SUITE]
set -euo pipefail
folder=$(realpath -m "$1")
suite=${2:-sid}
mkdir -p "$folder"/{bin,apt/lists/partial,apt/cache,apt/packages}
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $suite main" >"$folder/apt/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$folder/apt/sources.list" -o Dir::Etc::SourceParts=/dev/null
  -o "Dir::State::Lists=$folder/apt/lists" -o "Dir::Cache=$folder/apt/cache" -o Acquire::Languages=none
  -o "APT::Sandbox::User=$(id -un)")
"${apt[@]}" update
(cd "$folder/apt/packages" && "${apt[@]}" download docker.io containerd)
for package in "$folder"/apt/packages/*.deb; do
  dpkg-deb --extract "$package" "$folder/root"
done
rm -r "$folder/apt"
ln -sf "$folder"/root/usr/{s,}bin/* "$folder/bin/"
"$folder/bin/dockerd" --version
