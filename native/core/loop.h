/* The compiled core runs the worker's event loop, and handles the most common trapped calls.
 *
 * It has no state of its own: it reads and writes the worker's Python objects (names.h), and Python makes all
 * decisions. native/README.md describes its layers.
 */
#pragma once

#include "calls/calls.h"

bool answer_call(struct call *);
void serve(Object programs, Object answer_in_python, Object program_ended);
