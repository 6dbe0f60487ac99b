# Prints the body of the reply to a request. aria2 writes only to files.
rm -f page
aria2c --max-tries=1 --download-result=hide --out=page http://web/ && cat page
