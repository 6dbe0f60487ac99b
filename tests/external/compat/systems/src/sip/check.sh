# Makes 30 calls through the proxy, from ports that SIPp chooses. SIPp exits with 0 only if all of them succeed.
exec sipp -sn uac -i 127.0.0.1 -m 30 -r 10 -timeout 60 -timeout_error -nostdin 127.0.0.1:5060
