-- Keeps requests waiting while their route has no task (design/routes). They arrive at the frontend `wait` after their
-- access checks, with a ticket (haproxy_config.py). haproxy_tables.py fills the map of targets.
-- A request doesn't wait if it may have crashed the last task, or if its client has left.

local targets = Map.new(os.getenv("STACKD_PROXY_DIR") .. "/targets.map", Map._str)
local versions = Map.new(os.getenv("STACKD_PROXY_DIR") .. "/versions.map", Map._str)

local WAITING, DEPARTED = "waiting", "departed"
local POLL_MS = 50
local ABANDONED_MS = 500 -- HAProxy may end an action without notice when its client leaves, so places expire
local REPORT_MS = 5000 -- the time for managers to learn that an unreachable task has crashed
local NOT_FULL_BYTES = 32768 -- about half of the smallest buffer
local NOTES = 20000 -- the number of tickets about which a note is certainly kept

local DROPPED, LEFT = "dropped", "left"

local places, counts, total, swept_at = {}, {}, 0, 0

local function now_ms()
  local time = core.now()
  return time.sec * 1000 + time.usec // 1000
end

local function leave(place)
  if not places[place] then return end
  places[place], total = nil, total - 1
  counts[place.target] = counts[place.target] > 1 and counts[place.target] - 1 or nil
end

-- Take or renew a place. Return false if there is no room.
local function occupy(place, per_route, in_all)
  local now = now_ms()
  if not places[place] then
    if math.abs(now - swept_at) > POLL_MS then
      swept_at = now
      for other, seen_at in pairs(places) do
        if now - seen_at > ABANDONED_MS then leave(other) end
      end
    end
    if total >= in_all or (counts[place.target] or 0) >= per_route then return false end
    total, counts[place.target] = total + 1, (counts[place.target] or 0) + 1
  end
  places[place] = now
  return true
end

-- What the stream of a request's client knows, for the stream in which that request waits. The oldest notes are forgotten.
local notes, older_notes, note_count = {}, {}, 0

local function note(ticket, fact)
  if note_count == NOTES then notes, older_notes, note_count = {}, notes, 0 end
  notes[ticket], note_count = fact, note_count + 1
end

local function noted(ticket)
  return notes[ticket] or older_notes[ticket]
end

local outages = {}

-- Return the backend that can take a target's requests now, WAITING, or nil if no task is expected.
local function find_backend(target)
  local entry = targets:lookup(target)
  if entry == nil or entry == WAITING then return entry end
  local backend = entry:match("^[^|]*")
  if core.backends[backend]:get_stats().act > 0 then
    outages[backend] = nil
    return backend
  end
  if not outages[backend] or outages[backend].entry ~= entry then outages[backend] = { entry = entry, since = now_ms() } end
  return now_ms() - outages[backend].since < REPORT_MS and WAITING or nil
end

-- Fetches return numbers or booleans, depending on HAProxy's version.
local function is_true(value)
  return value == 1 or value == true
end

-- Ask the backend WAITING, which has the client's connection. Its end can't be seen from here behind an unread body.
-- For a request that waits in another backend, the daemon asks the kernel (reconciler.py).
local function has_left(txn, ticket)
  local client = txn.sf:src() .. ":" .. txn.sf:src_port()
  if is_true(txn.c:in_table(client, DEPARTED)) then return true end
  return is_true(txn.c:in_table(ticket, WAITING)) and txn.c:table_conn_cur(ticket, WAITING) == 0
end

core.register_action("wait", { "http-req" }, function(txn, seconds, per_route, in_all)
  local ticket = txn.f:fc_pp_unique_id()
  local target, start, timeout = ticket:match("^(%x+)|(%d+)|([^|]*)")
  local place = { target = target }
  -- Processes share only the wall clock, which may be set at any time. The rest of the wait is measured on the steady clock.
  local waited = math.max(0, txn:get_var("txn.now") - tonumber(start))
  local deadline = now_ms() + tonumber(seconds) * 1000 - waited
  if tonumber(timeout) then txn:set_var("txn.timeout", tonumber(timeout)) end
  -- After a failed try, `watch_try` has yet to take its first look.
  if not is_true(txn.c:in_table(ticket, WAITING)) then core.msleep(POLL_MS) end
  while now_ms() < deadline and not noted(ticket) and not has_left(txn, ticket) do
    local backend = find_backend(target)
    -- A replaced process learns of no new task. Its backend WAITING leads to its successor.
    if backend and (backend ~= WAITING or is_true(txn.f:stopping())) then
      txn:set_var("txn.route", backend)
      break
    end
    if not backend or not occupy(place, tonumber(per_route), tonumber(in_all)) then break end
    core.msleep(POLL_MS)
  end
  leave(place)
  if noted(ticket) == DROPPED then txn:set_var("txn.was_dropped", true) end
end, 3)

local function awaits_response(txn)
  return not txn.f:status() and txn.res:may_recv()
end

-- Note if the client stops sending before the response begins. The request goes on, because that may be only a half-close.
-- The daemon finds the clients whose end HAProxy doesn't report here (`has_left`).
local function watch_client(txn)
  if not awaits_response(txn) then return act.CONTINUE end
  if not txn.req:may_recv() and txn.req:output() < NOT_FULL_BYTES then -- otherwise an upload has filled the buffer
    note(txn.f:unique_id(), LEFT)
    return act.CONTINUE
  end
  act.wake_time(POLL_MS)
  return act.YIELD
end

-- Return true if a server's task hasn't been taken out of service, as happens before each planned stop.
local function is_in_service(server)
  return targets:lookup(server) ~= nil
end

local function blame(txn, server)
  txn:set_var("txn.dropped_by", server)
  note(txn.f:unique_id(), DROPPED)
end

-- Return the number of failed tries before one, and its server.
local function parse_try(text)
  local failures, server = text:match("(%d+) (.*)")
  return tonumber(failures), server
end

-- Judge the drop of the first try, which no script has watched. HAProxy repeats it at once, so a connection has failed in
-- between only if the task was in service then.
local function judge_first_try(txn, failures)
  local earlier_failures, server = parse_try(txn:get_var("txn.first_try"))
  txn:set_var("txn.has_judged", true)
  if failures > earlier_failures + 1 or is_in_service(server) then blame(txn, server) end
end

-- Return true if two tasks have dropped a request. A third might crash too, or be the first one's replacement. But during a
-- release it may be an old task that works, and there is no replacement while the first is still in service.
local function has_harmed_enough(txn, server)
  local earlier = txn:get_var("txn.dropped_by")
  if not earlier or earlier == server then return false end
  return not (versions:lookup(txn.f:be_name() .. ".mixed") and is_in_service(earlier))
end

local function answer_bad_gateway(txn)
  local reply = txn:reply({ status = 502 })
  if txn.f:method() ~= "HEAD" then reply:set_body("The server closed the connection without a response.\n") end
  reply:add_header("content-type", "text/plain")
  txn:done(reply)
end

-- Follow a try that comes after a dropped one, or that waits. HAProxy calls this again at each event, until it has a result.
core.register_action("watch_try", { "tcp-res" }, function(txn, retries)
  local failures, server = parse_try(txn:get_var("txn.try"))
  if txn:get_var("txn.first_try") and not txn:get_var("txn.has_judged") then judge_first_try(txn, failures) end
  if server == WAITING and awaits_response(txn) then return watch_client(txn) end
  if awaits_response(txn) then return act.YIELD end
  if txn.f:status() then return act.CONTINUE end
  -- On a connection that it has used before, HAProxy would leave the client without an answer, and so make it ask again.
  if failures >= tonumber(retries) and not is_true(txn.f:http_first_req()) then return answer_bad_gateway(txn) end
  if not is_in_service(server) then return act.CONTINUE end
  if has_harmed_enough(txn, server) then return answer_bad_gateway(txn) end
  blame(txn, server)
  return act.CONTINUE
end, 1)
