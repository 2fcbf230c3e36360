#!/usr/bin/env bash
# Provide Docker Engine, its client and containerd of a newer Debian release in FOLDER/bin. They run on Debian 12, with its runc.
#
#   tests/current-engine.sh FOLDER [SUITE]
set -euo pipefail
folder=$(realpath -m "$1")
"$(dirname "$0")/unpack-debian.sh" "$folder" "${2:-sid}" docker.io containerd docker-cli docker-buildx
mkdir -p "$folder/bin"
ln -sf "$folder"/root/usr/{s,}bin/* "$folder/bin/"
"$folder/bin/dockerd" --version
