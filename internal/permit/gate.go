package permit

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

const (
	// patience is how long Authorize may take. It is waited for in steps, so that a pause of the
	// process denies nothing.
	patience, patienceSteps = time.Second, 4
	// maxRunning bounds the calls of Authorize for one user, including those that never return.
	maxRunning = 64
	// remembered is how long an allowed access is not asked for again, and maxRemembered how many.
	remembered, maxRemembered = time.Second, 1 << 14
	// In each logPeriod, the log gets one line per distinct denial, up to these bounds.
	logPeriod, maxLogged, maxLoggedPerUser = time.Minute, 100, 10
)

// A Gate asks Config.Authorize, and counts and logs denials. It is safe for concurrent use.
type Gate struct {
	authorize func(context.Context, auth.Access) bool
	site      *hostcall.Site
	log       *zap.Logger
	names     Names
	sights    sights

	mu        sync.Mutex
	allowed   map[auth.Access]bool
	appenders map[appender]bool
	round     uint64    // of allowed and appenders
	since     time.Time // when the round began
	users     map[string]*user
	denied    map[auth.Via]uint64
	logged    map[string]map[auth.DeniedError]bool // by user
	lines     int
	period    time.Time // when logged was last cleared
}

// A user has checks in progress.
type user struct {
	checks  int
	running chan struct{} // a slot for each call of Authorize
	reading chan struct{} // held while the records of a request are checked
}

// NewGate returns a Gate. If authorize is nil, it allows every access.
func NewGate(authorize func(context.Context, auth.Access) bool, log *zap.Logger) *Gate {
	return &Gate{
		authorize: authorize,
		site:      hostcall.NewSite(log, "Authorize"),
		log:       log,
		allowed:   map[auth.Access]bool{},
		users:     map[string]*user{},
		logged:    map[string]map[auth.DeniedError]bool{},
		appenders: map[appender]bool{},
		denied:    map[auth.Via]uint64{auth.Client: 0, auth.Kafka: 0, auth.Admin: 0},
	}
}

// Restricts reports whether there is an Authorize function.
func (g *Gate) Restricts() bool { return g.authorize != nil }

// Begin returns the Needs of a client's request, to be classified and passed to Admit.
func (g *Gate) Begin(user string) *Needs { return &Needs{Names: &g.names, gate: g, user: user} }

// Admit returns nil if the user may make a call with these needs, and otherwise an error with the
// outcome Refused or Retry.
func (g *Gate) Admit(ctx context.Context, method string, n *Needs) error {
	if n.err == errMembersOnly || (n.err == nil && !n.classified) {
		return g.Deny(auth.Access{User: n.user, Via: auth.Client}, "only members may make this call of "+method)
	}
	err := n.err
	for i := 0; err == nil && i < len(n.accesses); i++ {
		a := &n.accesses[i]
		a.User = n.user
		a.Via = auth.Client
		err = g.Check(ctx, *a)
	}
	if err == nil && n.push != nil {
		err = g.admitPush(ctx, n.user, n.push)
	}
	if err == nil && n.sight != SeesNothing {
		err = g.admitSight(ctx, n)
	}
	if err == nil && len(n.appends) > 0 {
		g.rememberAppends(n.appends)
	}
	return err
}

// An appender is a user that appends to an ordinary topic, in one round of remembered decisions.
type appender struct {
	user  string
	topic raftlog.Incarnation
	round uint64
}

// hasAppended reports whether the user was allowed to append to a topic in this round.
func (g *Gate) hasAppended(user string, topic raftlog.Incarnation) (appender, bool) {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	key := appender{user, topic, g.roundLocked(now)}
	return key, g.appenders[key]
}

func (g *Gate) rememberAppends(all []appender) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, key := range all[:min(len(all), maxRemembered-len(g.appenders))] {
		g.appenders[key] = true
	}
}

// roundLocked returns the number of the current round, and forgets the decisions of earlier ones.
func (g *Gate) roundLocked(now time.Time) uint64 {
	if now.Sub(g.since) >= remembered {
		clear(g.allowed)
		clear(g.appenders)
		g.round++
		g.since = now
	}
	return g.round
}

// Check returns nil if a is allowed, an *auth.DeniedError if not, and a Retry error if ctx ends first.
func (g *Gate) Check(ctx context.Context, a auth.Access) error {
	ok, err := g.decide(ctx, a)
	return g.verdict(ctx, a, ok, err)
}

// verdict turns the results of decide into that of Check.
func (g *Gate) verdict(ctx context.Context, a auth.Access, ok bool, err error) error {
	switch {
	case ok:
		return nil
	case ctx.Err() != nil:
		return raftlog.Retry(ctx.Err())
	case err != nil:
		return g.Deny(a, err.Error())
	}
	return g.Deny(a, "")
}

// Allows is like Check for a caller that filters a list. It counts and logs nothing.
func (g *Gate) Allows(ctx context.Context, a auth.Access) bool {
	ok, _ := g.decide(ctx, a)
	return ok
}

func (g *Gate) decide(ctx context.Context, a auth.Access) (bool, error) {
	if g.authorize == nil {
		return true, nil
	}
	plain := a.Addr == nil && a.TLS == nil // an Addr may not be comparable
	now := time.Now()
	g.mu.Lock()
	round := g.roundLocked(now)
	known := plain && g.allowed[a]
	g.mu.Unlock()
	if known {
		return true, nil
	}
	question := a
	if a.Operation == View {
		question.Operation = auth.Read
	}
	ok, err := g.ask(ctx, question) // first as releases before ViewOnly did, for a function may compare whole accesses
	if !ok && err == nil && a.Operation == View {
		question.ViewOnly = true
		ok, err = g.ask(ctx, question)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if ok && plain && g.round == round && len(g.allowed) < maxRemembered {
		g.allowed[a] = true
	}
	return ok, err
}

var (
	errSlow     = errors.New("the Authorize function did not return within " + patience.String())
	errPanicked = errors.New("the Authorize function panicked")
)

// ask calls Authorize once.
func (g *Gate) ask(ctx context.Context, a auth.Access) (bool, error) {
	return g.run(ctx, a.User, func(ctx context.Context) bool { return g.authorize(ctx, a) })
}

// run runs a function that calls Authorize on a goroutine of its own, and abandons it if it is slow.
func (g *Gate) run(ctx context.Context, user string, ask func(context.Context) bool) (bool, error) {
	u := g.enter(user)
	defer g.leave(user)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.NewTimer(patience / patienceSteps)
	defer timer.Stop()

	var ok bool
	done := make(chan error, 1)
	slot := u.running
	for steps := 0; steps < patienceSteps; {
		select {
		case slot <- struct{}{}:
			slot = nil
			g.enter(user)
			go func() {
				defer g.leave(user)
				defer func() { <-u.running }()
				done <- g.site.Do(func() error { ok = ask(ctx); return nil })
			}()
		case err := <-done:
			if err != nil {
				return false, errPanicked // its value is for the log, not for the user
			}
			return ok, nil
		case <-timer.C:
			steps++
			timer.Reset(patience / patienceSteps)
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
	return false, errSlow
}

func (g *Gate) enter(name string) *user {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.users[name]
	if u == nil {
		u = &user{
			running: make(chan struct{}, maxRunning),
			reading: make(chan struct{}, 1),
		}
		g.users[name] = u
	}
	u.checks++
	return u
}

func (g *Gate) leave(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.users[name].checks--
	if g.users[name].checks == 0 {
		delete(g.users, name)
	}
}

// Deny counts and logs a denial, and returns its *auth.DeniedError.
func (g *Gate) Deny(a auth.Access, reason string) error {
	a.Addr = nil
	a.TLS = nil
	if a.Operation == View {
		a.Operation = auth.Read
	}
	e := &auth.DeniedError{Access: a, Reason: reason}
	if g.note(*e) {
		g.log.Warn("denied a request", zap.String("via", string(a.Via)), zap.Error(e))
	}
	return e
}

// note counts a denial, and reports whether to log it.
func (g *Gate) note(e auth.DeniedError) bool {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.denied[e.Access.Via]++
	if now.Sub(g.period) >= logPeriod {
		clear(g.logged)
		g.period = now
		g.lines = 0
	}
	own := g.logged[e.Access.User]
	if own[e] || len(own) >= maxLoggedPerUser || g.lines >= maxLogged {
		return false
	}
	if own == nil {
		own = map[auth.DeniedError]bool{}
		g.logged[e.Access.User] = own
	}
	own[e] = true
	g.lines++
	return true
}

// Denied returns the number of denials at each listener.
func (g *Gate) Denied() map[auth.Via]uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.denied)
}
