-- Keeps requests waiting while their route has no task (design/routes). They arrive at the frontend `wait` after their
-- access checks, with a ticket (haproxy_config.py). haproxy_tables.py fills the map of targets.

local targets = Map.new(os.getenv("STACKD_PROXY_DIR") .. "/targets.map", Map._str)

local WAITING = "waiting"
local POLL_MS = 50
local ABANDONED_MS = 500 -- HAProxy may end an action without notice when its client leaves, so places expire
local REPORT_MS = 5000 -- the time for managers to learn that an unreachable task has crashed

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
local function has_left(txn, ticket)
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
  while now_ms() < deadline and not has_left(txn, ticket) do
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
end, 3)
