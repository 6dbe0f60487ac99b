"""Applies the settings `egress-proxy` and `egress-proxy-password-file` to the programs that have an allow list."""

import logging
from dataclasses import replace

from appswitch.launch import password_file
from appswitch.model.containers.container import Container
from appswitch.model.identity import Refusal
from appswitch.model.options.proxy import ProxyServer
from appswitch.switch.program_request import ProgramRequest
from appswitch.switch.settings.spec import SwitchSpec
from appswitch.trap.options import DENY, GATEWAY

log = logging.getLogger("appswitch.supervisor")


class DefaultProxy:
    """The switch's proxy. Its password is read once, at the start, and is sent to no proxy that a user has chosen."""

    def __init__(self, settings: SwitchSpec) -> None:
        self._server = settings.proxy_server
        self._default_egress = settings.egress
        self._password = ""
        #: Why the password is missing. A supervisor must start all the same, because programs may be running.
        self._problem = ""
        if self._server is not None and settings.egress_proxy_password_file is not None:
            try:
                self._password = password_file.read(settings.egress_proxy_password_file, may_wait=False).password
            except ValueError as error:
                self._problem = f"the setting egress-proxy-password-file {error}, then run `appswitch up --upgrade`"
                log.error("%s", self._problem)

    def apply(self, request: ProgramRequest, container: Container | None) -> ProgramRequest:
        """Return the request with the proxy that its program gets. Raises Refusal if the program cannot have one."""
        egress = request.options.egress if request.chose_egress else self._default_egress
        is_exec = container is not None and container.is_exec  # it is like its container, which has no proxy
        if self._server is not None and request.options.egress_allow and not is_exec:
            request = self._with_default(request, self._server, may_use=egress != DENY)
        if request.options.proxies.used is None:
            return request
        if container is not None:
            raise Refusal(
                "a container cannot use a proxy through the switch, because that would bypass the rules of its "
                "engine's network: to connect directly, give it --egress-proxy=none"
            )
        if egress == GATEWAY:
            raise Refusal("a program leaves by a proxy or by a gateway: give --egress allow, or --egress-proxy none")
        return request

    def _with_default(self, request: ProgramRequest, server: ProxyServer, *, may_use: bool) -> ProgramRequest:
        proxies = request.options.proxies.knowing(server)
        if may_use and not request.chose_proxy:
            if self._problem:
                raise Refusal(self._problem)
            proxies = proxies._replace(used=server, is_default=True)
            request = replace(request, proxy_password=self._password)
        return replace(request, options=replace(request.options, proxies=proxies))
