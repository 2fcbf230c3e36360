"""The text of haproxy.cfg, which `haproxy_config` fills in.

Requests without a task go to the frontend `wait`, over a Unix socket, and `waiting.lua` keeps them there. Requests that must
not run twice get a connection of their own or, before HAProxy 3.0, pass through the frontend `hop` (design/routes).
So do requests for assets while their route has two versions, which may pass three times (design/routes).
"""

TEMPLATE = """\
global
  stats socket {folder}/{socket} mode 600 level admin
  description {mark}
  maxconn {all_connections}
  no strict-limits
  uid {nobody}
  gid {nobody}
  chroot {folder}/{room}
  hard-stop-after 1h
  ssl-default-bind-options ssl-min-ver TLSv1.2
  tune.bufsize {buffer}
  tune.maxrewrite {rewrite}
  tune.http.maxhdr 500
  tune.h2.initial-window-size {window}
  setenv STACKD_PROXY_DIR {folder}
  setenv STACKD_PROXY_INSTANCE {instance}
  setenv STACKD_PROXY_PAGE '{unavailable_html}'
lua: lua-load {folder}/rules.lua
lua: lua-load {folder}/waiting.lua

defaults common
  mode http
  balance leastconn
  timeout connect {connect_ms}ms
  timeout http-request 30s
  timeout http-keep-alive 60s
  timeout client 10m
  timeout server 10m
  timeout tunnel 1h
  retries {retries}
  option redispatch 1
  retry-on conn-failure empty-response
  http-error {unavailable_page}

defaults abandonable from common
  option abortonclose

# Older versions notice a closed HTTP/1 connection only if the frontend has the option too. The backend decides what follows.
defaults frontends from common
.if !version_atleast(2.9)
  option abortonclose
.endif

frontend entry from frontends
{binds}
  maxconn {connections}
  option idle-close-on-response
  log fd@{log} len 8192 format raw local0 crit
  log fd@{requests} len {request_bytes} format raw local0 err
  log-format '{log_format}'
  unique-id-format {ticket}
  acl trusted var(txn.client) -m found
  acl secure var(txn.scheme) -m str https
  acl has_route var(txn.route) -m found
  acl keeping var(txn.state) -m str {keeping}
  acl safe method {safe_methods}
  acl waits var(txn.route) -m beg {waiting}|

  http-request set-var(txn.start) date(0,ms)
  http-request set-var(txn.host) req.fhdr(host),host_only,lower,rtrim(.)
  http-request set-var(txn.path) path
  http-request set-var(txn.is_own) bool(1) if {{ req.fhdr(user-agent) -m str {own_user_agent} }}
  http-request set-var(txn.state) str({ready}),map_str({folder}/{secure})
  http-request set-log-level silent
  http-request disable-l7-retry if !safe
  http-request set-var-fmt(txn.own_connection) %rt if !safe
  http-request return status 200 content-type text/plain lf-string %[path,field(4,/),map_str({folder}/{answers})] \
if {{ path_beg /.well-known/acme-challenge/ }} {{ path,field(4,/),map_str({folder}/{answers}) -m found }}
  http-request return {starting_page} if !{{ var(txn.state) -m found }}
  http-request deny deny_status 400 if {{ req.fhdr(host) -m sub / }}
{health_rules}
  http-request set-var(txn.scheme) ssl_fc,iif(https,http)
lua: http-request lua.forwarded if {{ src,map_ip({folder}/{trusted}) -m found }}
  http-request del-header ^(x[-_]forwarded[-_]|x[-_]real[-_]ip$|forwarded$) -m reg if !trusted
  http-request del-header ^(x_forwarded[-_]|x-forwarded_|x_real[-_]ip$|x-real_ip$) -m reg if trusted
  http-request add-header X-Forwarded-For %[src] if !trusted
  http-request add-header X-Real-IP %[src] if !trusted
  http-request add-header X-Forwarded-Proto %[var(txn.scheme)] if !trusted
  http-request add-header X-Forwarded-Host %[req.fhdr(host)] if !trusted
  http-request add-header X-Forwarded-Port %[dst_port] if !trusted
  http-request set-log-level crit if {{ var(txn.state) -m str {logging} }}
  http-request set-var(txn.client) src if !trusted

  acl webhook var(txn.host),concat(,txn.path),map_str({folder}/{webhooks}) -m found
  http-request set-log-level err if {{ var(txn.path) -m beg {webhook_path} }} webhook keeping
  http-request allow if {{ var(txn.path) -m beg {webhook_path} }} webhook secure
  use_backend webhooks if !has_route webhook

  http-request set-var(txn.route) var(txn.host),concat(,txn.path,/?),map_beg({folder}/{routes})
  http-request set-var(txn.route) var(txn.host),regsub(^[^.]*,*),concat(,txn.path,/?),map_beg({folder}/{routes}) if !has_route
  http-request redirect code 308 location https://%[var(txn.host)]{port}%[pathq] if !secure \
{{ var(txn.host),map_str({folder}/{secure}) -m found }}
  http-request redirect code 308 location https://%[var(txn.host)]{port}%[pathq] if !secure \
{{ var(txn.host),regsub(^[^.]*,*),map_str({folder}/{secure}) -m found }}
  http-request return status 404 content-type text/plain lf-string "No service has the name %[var(txn.host)]\\n" if !has_route

  # Before HAProxy 2.8, only a task's answer can silence a line. The daemon discards the others that aren't failed or slow.
  http-request set-log-level err if keeping
  http-response set-log-level silent if keeping {{ status lt 500 }} {{ date(0,ms),sub(txn.start) lt {slow_ms} }}

  acl plain var(txn.route) -m end |-
  acl has_rules var(txn.route) -m end r
  acl unusual_path url -m reg '^(?!(https?://[^/?#]*+(?!\\?))?(/[a-z0-9_~-][a-z0-9._~-]*+)*+/?(\\?|$))'
  http-request track-sc0 var(txn.route),field(2,|) table {counters} if plain
  http-request allow if plain
  http-request set-var(txn.normalized) str(due) if {{ var(txn.route) -m end |a |ar }} \
|| {{ var(txn.route) -m end |o |or }} unusual_path
lua: http-request lua.normalize if {{ var(txn.normalized) -m found }}
  http-request deny deny_status 400 if {{ var(txn.normalized) -m str due invalid }}
  http-request return status 404 content-type text/plain string "No service has this path\\n" \
if {{ var(txn.route) -m beg -- -|| }}
  http-request track-sc0 var(txn.route),field(2,|) table {counters}
  http-request allow if !has_rules !{{ var(txn.normalized) -m found }}
lua: http-request lua.request
  http-request set-var(txn.recheck) bool(1) if !{{ var(txn.passed) -m found }} {{ var(txn.has_asked) -m found }} !waits
  http-request deny deny_status 503 if !{{ var(txn.passed) -m found }} !{{ var(txn.recheck) -m found }}
  use_backend recheck if {{ var(txn.recheck) -m found }}
.if !version_atleast(3.0)
  use_backend to_hop if !safe !waits !{{ http_first_req }}
.endif
  acl has_two_versions var(txn.route),field(1,|),concat(.mixed),{versions} -m found
  {use_canary}
  use_backend assets if has_two_versions {is_asset}
  {use_route}

  http-response set-status 200 if {{ status 204 }} {only_grpc_status}
lua: http-response lua.response if {{ var(txn.edits) -m found }}
{counting}

frontend auth from common
  bind abns@auth-{instance}
  unique-id-format {ticket}
  http-request set-var(txn.start) date(0,ms)
  http-request set-src ipv4(127.0.0.1) # the PROXY protocol carries a ticket only with addresses
  http-request set-dst ipv4(127.0.0.1)
  http-request set-var(txn.route) req.hdr(x-stackd-backend)
  http-request del-header x-stackd-backend
  http-request set-var(txn.unused) path,map_str({folder}/{backend_map}),map_str({folder}/{rule_map}),\
map_beg({folder}/{guard_map}),map_str({folder}/{target_map}),map_ip({folder}/{trusted}) if FALSE
  use_backend %[var(txn.route),field(1,|)]

# An abandonable frontend cuts authentication short if the client finishes sending. Here the checks run to their end.
backend recheck from common
  retry-on conn-failure
  timeout server 24d
  http-request set-var(txn.normalized) str(due) if {{ var(txn.normalized) -m found }}
lua: http-request lua.normalize if {{ var(txn.normalized) -m found }}
  http-request deny deny_status 400 if {{ var(txn.normalized) -m str due invalid }}
lua: http-request lua.request
  http-request deny deny_status 503 if !{{ var(txn.passed) -m found }}
{take_task}
  server {waiting} {waiting_address} {with_ticket}

backend {waiting} from abandonable
  retry-on conn-failure
  timeout server 24d
  stick-table type string len 128 size 20k expire 1m store conn_cur
  http-request track-sc1 unique-id
{take_task}
  server {waiting} {waiting_address} {with_ticket}

frontend wait from abandonable
  bind unix@{folder}/{room}/{waiting_socket} uid {nobody} mode 600 accept-proxy
  http-after-response set-header Connection close if !{{ status 101 }}
  http-response set-status 204 if {{ status 200 }} {only_grpc_status}
{name_task}
  unique-id-format %[fc_pp_unique_id]
  http-request disable-l7-retry if !{{ method {safe_methods} }}
  http-request set-var(txn.now) date(0,ms)
lua: http-request lua.wait {waiting_limits}
  http-request deny deny_status 502 if {{ var(txn.was_dropped) -m found }}
  http-request deny deny_status 503 if !{{ var(txn.route) -m found }}
  {use_canary}
  {use_route}

backend webhooks from common
  retries 0
  server daemon unix@/{webhook_socket} pool-max-conn 0

backend {maintenance} from common
  http-request return {maintenance_page}

backend to_hop from common
  retry-on conn-failure
  timeout server 24d
{take_task}
  server hop unix@/hop.sock {with_ticket} pool-max-conn 0

# The table has a checksum of the name of the task that has answered a ticket with 404. It counts the ticket's second tries
# (gpc0), and those that couldn't connect (gpc1).
backend assets from common
  retries 2
  retry-on conn-failure 404
  timeout server 24d
  stick-table type string len 128 size 20k expire 10s store gpt0,gpc0,gpc1
{take_task}
  server hop unix@/hop.sock {with_ticket} pool-max-conn 0

# The socket belongs to the newest process, whose backends may have other names than those of the ticket's process.
frontend hop from frontends
  bind unix@{folder}/{room}/hop.sock uid {nobody} mode 600 accept-proxy
  unique-id-format %[fc_pp_unique_id]
  timeout client 24d
  acl same_process fc_pp_unique_id,field(4,|) -m str {instance}
  acl asset method GET HEAD
  acl second_try var(txn.lacking) -m found
  http-request disable-l7-retry if !asset
  http-request set-var(txn.timeout) fc_pp_unique_id,field(3,|) if {{ fc_pp_unique_id,field(3,|) -m len gt 0 }}
  http-request set-var(txn.route) fc_pp_unique_id,field(6,|) if same_process
  http-request set-var(txn.route) fc_pp_unique_id,field(1,|),map_str({folder}/{target_map}),field(1,|) if !same_process
  http-response set-status 204 if {{ status 200 }} {only_grpc_status}
{name_task}

  http-response set-var(txn.answered) srv_name,crc32 if asset {{ status 404 }} !second_try
  http-response track-sc1 fc_pp_unique_id table assets if {{ var(txn.answered) -m found }}
  http-response sc-set-gpt0(1) var(txn.answered) if {{ var(txn.answered) -m found }}
  http-request set-var(txn.lacking) fc_pp_unique_id,table_gpt0(assets) if asset {{ fc_pp_unique_id,in_table(assets) }}
  http-request set-var(txn.server) var(txn.route),concat(.after.,txn.lacking),{versions} if second_try

  # Only a second try that couldn't connect is repeated, on a spare task.
  acl is_repeated sc_get_gpc0(1) gt 0
  http-request track-sc1 fc_pp_unique_id table assets if second_try
  http-request set-var(txn.spare) var(txn.route),concat(.spare.,txn.server),{versions} if {{ sc_get_gpc1(1) gt 0 }}
  http-request return status 404 {not_found} if is_repeated !{{ var(txn.spare) -m found }}
  http-request set-var(txn.server) var(txn.spare) if is_repeated
  http-after-response set-var(txn.count) sc_inc_gpc0(1) if second_try
  http-after-response set-var(txn.count) sc_inc_gpc1(1) if second_try {{ status 503 }}
  http-after-response set-status 404 if second_try {{ status ge 500 }}
  use_backend {second_tries} if second_try
  {use_canary}
  {use_route}

# With leastconn, HAProxy 2.6 keeps a pointer to a deleted server of weight 0, and crashes.
backend {second_tries} from common
  balance roundrobin
  retries 0
  http-error status 502 {not_found}
  http-error status 503 {not_found}
  http-error status 504 {not_found}
  http-request set-timeout server var(txn.timeout) if {{ var(txn.timeout) -m found }}
  http-request set-timeout server {unproven_ms}ms if {{ var(txn.server),concat(.unproven),{versions} -m found }} \
!{{ var(txn.server),in_table(answered) }}
  # A failed precondition and an unsatisfiable range are answers about a file that exists.
  http-response return status 404 {not_found} if {{ status ge 400 }} !{{ status 412 416 }}
{second_try_servers}
# The chosen tasks that have let a connection time out. A health check takes much longer to notice that.
backend unreachable from common
  stick-table type string len 64 size 10k expire 10s

# The unproven tasks that have been sent their first page request, and those that have answered (design/routes).
backend asked from common
  stick-table type string len 64 size 10k expire 1d

backend answered from common
  stick-table type string len 64 size 10k expire 1d

backend {departed} from common
  stick-table type string len 48 size 20k expire 5s store gpt0

# The server errors of each task. A 503 with Retry-After is deliberate, and the proxy's own pages don't pass the rule.
backend {failed_answers} from common
  stick-table type string len 64 size 100k expire 1h store conn_cnt

backend {counters} from common
  stick-table type string len 20 size 100k expire 1d store gpc({counter_count})
{first}{health_sections}
defaults tasks from common
  acl unproven var(txn.first),concat(.unproven),{versions} -m found
  acl has_answered var(txn.first),in_table(answered)
  acl was_asked var(txn.first),in_table(asked)
  acl can_prove var(txn.can_prove) -m found
  acl is_trial var(txn.is_trial) -m found

  # These rules run for each try that has got a connection. The usual request has only one, and runs no script.
  tcp-response inspect-delay 24d
  tcp-response content set-var-fmt(txn.try) "%rc %s"
lua: tcp-response content lua.watch_try {retries} if {{ var(txn.first_try) -m found }} || {{ srv_name -m str {waiting} }}
  tcp-response content set-var(txn.first_try,ifnotset) var(txn.try)

{take_task_after_wait}
  http-request set-timeout server var(txn.timeout) if {{ var(txn.timeout) -m found }}
  http-request allow if !{{ be_name,concat(.mixed),{versions} -m found }}
  http-request set-var(txn.can_prove) bool(1) unless {is_asset}
  http-request set-var(txn.choices) be_name,concat(.choices),{versions}
  http-request allow if !{{ var(txn.choices) -m found }}
  http-request set-var(txn.choice) rand,mod(txn.choices)
  http-request set-var(txn.first) be_name,concat(.first.,txn.choice),{versions}

  # A task that drops a GET loses nothing, because the request is retried.
  http-request set-var(txn.is_trial) bool(1) if unproven !was_asked can_prove {{ method GET HEAD }}
  http-request track-sc1 var(txn.first) table asked if is_trial
  http-request set-var(txn.server) var(txn.first) if !unproven || has_answered || is_trial
  http-request set-var(txn.server) be_name,concat(.fallback.,txn.choice),{versions} \
if {{ var(txn.first),in_table(unreachable) }}
  http-request set-var(txn.chosen_at) date(0,ms) if {{ var(txn.server) -m found }}
  http-response track-sc2 var(txn.server) table unreachable if {{ var(txn.chosen_at) -m found }} \
!{{ srv_name,strcmp(txn.server) eq 0 }} {{ date(0,ms),sub(txn.chosen_at) ge {connect_ms} }}
  http-response track-sc2 srv_name table answered if can_prove {{ status lt 500 }}
  http-response track-sc2 srv_name table {failed_answers} if {{ status ge 500 }} !{{ status 503 }} \
|| {{ status 503 }} !{{ res.hdr(retry-after) -m found }}

{backends}"""
"""The configuration. Lines that start with `lua:` are left out if HAProxy lacks Lua. The rule with `if FALSE` declares the maps
that no other rule reads.
"""

TLS_ALPN_TEMPLATE = """
frontend first from common
  mode tcp
{binds}
  maxconn {connections}
  tcp-request inspect-delay 5s
  tcp-request content accept if {{ req.ssl_hello_type 1 }}
  use_backend proofs if {{ req.ssl_alpn {word} }}
  default_backend names

backend names from common
  mode tcp
  server entry abns@names-{instance} send-proxy-v2

backend proofs from common
  mode tcp
  server proof abns@proofs-{instance}

frontend proof from common
  mode tcp
  bind abns@proofs-{instance} ssl crt-list {folder}/{proofs} strict-sni alpn {word}
  tcp-request inspect-delay 5s
  tcp-request content reject if WAIT_END
"""
"""Extra HAProxy frontend for ACME tls-alpn-01 challenges. It inspects each TLS ClientHello and sends ACME servers to the
challenge certificates.

Both abstract sockets are in the proxy's own network namespace. An ACME server disconnects after the handshake. Each HTTPS
client takes an extra hop, so this frontend exists only if tls-alpn-01 is in use.
"""
