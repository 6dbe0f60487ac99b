#!/usr/bin/env escript
%%! +S 1 +sbwt none +sbwtdcpu none +sbwtdio none
%% Prints the reply to a request, with gen_tcp.
main(_) ->
    {ok, Socket} = gen_tcp:connect("web", 80, [binary, {active, false}]),
    ok = gen_tcp:send(Socket, "GET / HTTP/1.0\r\n\r\n"),
    copy(Socket).

copy(Socket) ->
    case gen_tcp:recv(Socket, 0) of
        {ok, Data} -> file:write(standard_io, Data), copy(Socket);
        {error, Reason} -> io:format("~p~n", [Reason])
    end.
