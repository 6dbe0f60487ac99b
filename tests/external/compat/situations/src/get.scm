;; Prints the body of the reply to a request, with Guile's web client.
(use-modules (web client) (srfi srfi-11))

(let-values (((response body) (http-get "http://web/")))
  (display body))
