/* The layer of the handlers of trapped calls, as in trap/calls/, and of connections that arrive from other hosts.
 *
 * A handler returns false to decline a call. It has then changed nothing, and Python handles the call from the start.
 * A rare case that appears halfway through a call is passed to a function of trap/core_support.py.
 */
#pragma once

#include "../transports/transports.h"

/* connect.c */
bool handle_connect(struct call *);

/* unix_connect.c */
bool connect_unix_socket(const struct call *, const union address *, size_t size);

/* accept.c */
bool handle_accept(struct call *);
bool wake_waiter(Object listener);

/* arrivals.c */
void accept_arrival(Object arrivals, Object listener);

/* options.c */
bool handle_getsockopt(struct call *);
bool handle_setsockopt(struct call *);

/* socket.c */
bool handle_socket(struct call *);

/* socket_names.c */
bool handle_getsockname(struct call *);
bool handle_getpeername(struct call *);

/* pass_through.c */
bool pass_socket(const struct call *, int sock);
bool pass_connect(const struct call *, int sock, const union address *to, size_t size);
bool pass_through(struct call *);
bool pass_outside_option(struct call *);
