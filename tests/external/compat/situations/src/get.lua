-- Prints the status and the body of the reply to a request, with LuaSocket.
local function sink(chunk)
    return io.write(chunk or "")
end

local _, status = require("socket.http").request({ url = "http://web/", sink = sink })
print(status)
