#!/usr/bin/env bash
# Provide the HAProxy of a newer Debian release in FOLDER/bin. It runs on Debian 12, with the libraries of that release.
#
#   tests/current-haproxy.sh FOLDER [SUITE]
set -euo pipefail
folder=$(realpath -m "$1")
"$(dirname "$0")/unpack-debian.sh" "$folder" "${2:-sid}" haproxy patchelf libc6 libcrypt1 libgcc-s1 libjemalloc2 liblua5.4-0 \
  libopentracing-c-wrapper0t64 libopentracing1 libpcre2-8-0 libssl3t64 libstdc++6 libzstd1 zlib1g
libraries=$folder/root/usr/lib/$(uname -m)-linux-gnu
loader=$(echo "$libraries"/ld-linux-*)
patchelf=("$loader" --library-path "$libraries" "$folder/root/usr/bin/patchelf")

# A wrapper script won't do: tests copy the program, and replace its TLS library through LD_LIBRARY_PATH.
"${patchelf[@]}" --set-rpath "$libraries" "$libraries"/lib{crypto,jemalloc,lua,opentracing,ssl}*.so.*
mkdir -p "$folder/bin"
"${patchelf[@]}" --set-rpath "$libraries" --set-interpreter "$loader" --output "$folder/bin/haproxy" "$folder/root/usr/sbin/haproxy"
"$folder/bin/haproxy" -v
