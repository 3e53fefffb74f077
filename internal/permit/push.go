package permit

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

// A push is a request of a mirror's sender. A user who may write to the topic can make any. One who may only mirror to it
// can make those that concern nothing but the user's own name.
type push struct {
	write  auth.Access
	source string
	verify func() error
}

// Push adds a request that a mirror's sender makes under the name source. verify returns why the request reaches beyond
// that name. It is called only for a user who may mirror but not write, and for one request of that user at a time.
func (n *Needs) Push(id raftlog.Incarnation, source string, verify func() error) {
	write := ordinary(n.resolve(auth.Write, id))
	if write.Topic == "" { // no mirror writes to a store or to the cluster's own topics
		n.Add(write)
		return
	}

	n.classified = true
	n.push = &push{write, source, verify}
}

func (g *Gate) admitPush(ctx context.Context, user string, p *push) error {
	write := p.write
	write.User = user
	write.Via = auth.Client
	own := write
	own.MirrorOnly = true

	trusted, err := g.decide(ctx, write)
	if trusted || err != nil {
		return g.verdict(ctx, write, trusted, err)
	}
	if ok, err := g.decide(ctx, own); !ok {
		return g.verdict(ctx, write, ok, err)
	}

	switch p.source {
	case user:
		return g.verifyPush(ctx, write, p)
	case "":
		return g.Deny(write, "the user may only mirror under its own name, which needs cluster version 11 and a sender that is newer than 0.12.0")
	}
	// A reason is cut after 255 bytes, so the advice comes before the name that is wrong.
	return g.Deny(write, fmt.Sprintf("the user may only mirror under its own name: set mirror.Config.Name to %s, not %s", user, p.source))
}

// verifyPush lets the requests of a user take turns, because each may need a processor and the memory of a batch.
func (g *Gate) verifyPush(ctx context.Context, write auth.Access, p *push) error {
	u := g.enter(write.User)
	defer g.leave(write.User)

	select {
	case u.reading <- struct{}{}:
		defer func() { <-u.reading }()
	case <-ctx.Done():
		return raftlog.Retry(ctx.Err())
	}

	if err := p.verify(); err != nil {
		return g.Deny(write, "the user may only mirror under its own name: "+err.Error())
	}
	return nil
}
