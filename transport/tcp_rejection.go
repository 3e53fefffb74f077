package transport

import (
	"errors"
	"slices"
	"sync"
	"time"
)

// A handshake costs kilobytes, and there may be thousands of clients on metered links. A client whose credential an
// address has rejected therefore dials it less and less often. Meanwhile its dials fail with that rejection, so callers
// still learn the reason at once. Other failures do not count, since a restart causes them too. Members are few, and
// never hold back.

// maxRejectionPause bounds the time between two handshakes with an address that rejects them.
const maxRejectionPause = 30 * time.Second

// An offer is what this side proves in a handshake.
type offer struct {
	tls     *credentials
	secrets []secret
}

// currentOffer reloads the credentials if that is due, and returns them.
func (t *TCP) currentOffer() offer {
	o := offer{secrets: t.currentSecrets()}
	if t.keys != nil {
		o.tls = t.keys.get()
	}
	return o
}

func (o offer) equal(other offer) bool {
	return o.tls == other.tls && slices.EqualFunc(o.secrets, other.secrets, secret.equal)
}

// A rejection is a series of handshakes in which an address has rejected the same offer.
type rejection struct {
	offered offer
	err     error     // of the last handshake
	first   time.Time // when the series began
	next    time.Time // when to try again
}

// rejections holds the series of each address. The zero value is ready to use.
type rejections struct {
	mu     sync.Mutex
	byAddr map[string]*rejection // the values are never modified
}

func (r *rejections) get(addr string) *rejection {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byAddr[addr]
}

// set stores a series, or removes it if series is nil.
func (r *rejections) set(addr string, series *rejection) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if series == nil {
		delete(r.byAddr, addr)
		return
	}
	if r.byAddr == nil || len(r.byAddr) >= maxNotedAddrs {
		r.byAddr = make(map[string]*rejection)
	}
	r.byAddr[addr] = series
}

// recentRejection returns the error of the last handshake with addr, if it is too soon for another. A renewed
// credential ends the pause.
func (t *TCP) recentRejection(addr string) error {
	series := t.rejections.get(addr)
	if series != nil && time.Now().Before(series.next) && series.offered.equal(t.currentOffer()) {
		return series.err
	}
	return nil
}

// noteHandshake records the result of a dial.
func (t *TCP) noteHandshake(addr string, offered offer, err error) {
	if err == nil {
		t.rejections.set(addr, nil)
		return
	}
	if listens := t.cfg.Listen != "" || t.cfg.Listener != nil; listens || !rejectsCredential(err) {
		return
	}

	now := time.Now()
	series := &rejection{offered: offered, err: err, first: now}
	if earlier := t.rejections.get(addr); earlier != nil && earlier.offered.equal(offered) {
		series.first = earlier.first
	}

	// The pause grows with the age of the series, so a short rejection, as during a rotation, delays little.
	series.next = now.Add(t.jitter(min(now.Sub(series.first)/2, maxRejectionPause)))
	t.rejections.set(addr, series)
}

// rejectsCredential reports whether the peer has turned down this side's certificate or secret.
func rejectsCredential(err error) bool {
	refused, ok := errors.AsType[*HandshakeError](err)
	return ok && (refused.Reason == RefusedSilently || refused.Reason == RefusedSecret || isAlert(err))
}
