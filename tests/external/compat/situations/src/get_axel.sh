# Prints the body of the reply to a request. axel writes only to files.
rm -f page page.st
axel --num-connections=1 --output=page http://web/page && cat page
