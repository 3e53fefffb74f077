package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"path"
	"strconv"
	"strings"

	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/httptransport"
)

// pathCall is the last element of a call's path.
const pathCall = "call"

// Of the statuses, two mean that a handler answered. With headerVersion, every
// other one means that none was called.
const (
	statusAnswer = http.StatusOK
	statusFailed = http.StatusUnprocessableEntity
)

// ServeHTTP is what the host mounts: mux.Handle("/stele/", t).
func (t *Transport) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if isStranger(r) {
		http.Error(w, "a node on another machine needs a client certificate", http.StatusUnauthorized)
		return
	}
	if strings.HasSuffix(r.URL.Path, httptransport.Path) {
		t.listener.ServeHTTP(w, r) // the links check the peer's identity
		return
	}

	w.Header().Set(headerVersion, version)
	if !t.enter() {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	defer t.wg.Done()

	from, refused := t.admit(r.Header)
	if refused != 0 {
		t.count(func(s *transport.Stats) { s.Refused++ })
		w.Header().Set(headerRefused, strconv.Itoa(int(refused)))
		w.WriteHeader(http.StatusForbidden)
		return
	}

	if path.Base(r.URL.Path) != pathCall {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	t.serveCall(w, r, from)
}

// isStranger reports whether a request comes from another machine, without a certificate that the server has verified.
func isStranger(r *http.Request) bool {
	from, _ := netip.ParseAddrPort(r.RemoteAddr)
	certified := r.TLS != nil && len(r.TLS.VerifiedChains) > 0
	return !from.Addr().IsLoopback() && !certified
}

// rejected returns the error for a response to a request that reached no handler.
// A response without headerVersion does not come from this transport.
func rejected(to string, answer *http.Response) error {
	switch {
	case answer.Header.Get(headerVersion) == "":
		return &transport.HandshakeError{Addr: to, Reason: transport.RefusedProtocol, Err: errors.New(answer.Status)}
	case answer.StatusCode == http.StatusForbidden:
		return &transport.HandshakeError{Addr: to, Reason: refusal(answer.Header)}
	}
	return fmt.Errorf("%w: %s", transport.ErrUnreachable, answer.Status)
}
