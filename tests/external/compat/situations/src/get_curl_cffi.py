"""Prints the body of the reply to a request, with the libcurl that curl_cffi links statically."""

import sys

from curl_cffi import Curl, CurlOpt

curl = Curl()
curl.setopt(CurlOpt.URL, b"http://web/")
curl.setopt(CurlOpt.WRITEDATA, sys.stdout.buffer)
curl.perform()
