package permit

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/permit/inquiry"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

// A Sight says which names a user's clients get.
type Sight uint8

// The sights, from the narrowest.
const (
	SeesNothing Sight = iota // the user has no rule
	SeesOwn                  // it has a rule with "mirror", and gets only the topics that it has a right to
	SeesAll
)

const (
	// seesAllFor is how long Authorize is not asked again about a user who sees everything. That is the ordinary client, which
	// asks for metadata every few seconds, and the function may be costly or log each denial.
	seesAllFor = time.Minute
	// runLength is for how long one goroutine begins further calls of Authorize. Those calls share the patience for one.
	runLength = patience / 20
)

// sights remembers the sights of users. The zero value is empty. It is safe for concurrent use.
type sights struct {
	narrowed atomic.Bool // some user has had SeesOwn

	mu     sync.Mutex
	byUser map[string]knownSight
}

type knownSight struct {
	Sight
	until time.Time
}

func (s *sights) get(user string) (Sight, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.byUser[user]
	return known.Sight, time.Now().Before(known.until)
}

func (s *sights) put(user string, sight Sight, asked time.Time) {
	known := knownSight{sight, asked.Add(remembered)}
	switch sight {
	case SeesAll:
		known.until = asked.Add(seesAllFor)
	case SeesOwn:
		s.narrowed.Store(true)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byUser == nil || len(s.byUser) >= maxRemembered {
		s.byUser = map[string]knownSight{}
	}
	s.byUser[user] = known
}

// Sight returns what a user sees of the topics in meta. The user is empty for a member's credential. An error has the
// outcome Retry.
func (g *Gate) Sight(ctx context.Context, user string, meta *metastore.Store) (Sight, error) {
	if user == "" || g.authorize == nil {
		return SeesAll, nil
	}

	// A denial is not final even for a moment, because the user may just have got a rule. Only its
	// costly part is remembered, the search of all topics.
	sight, known := g.sights.get(user)
	if known && sight != SeesNothing {
		return sight, nil
	}

	began := time.Now()
	sight, err := g.askSight(ctx, user, meta, !known)
	if err != nil {
		return SeesNothing, undecided(err)
	}
	if !known || sight != SeesNothing { // otherwise frequent requests would put off the next search for ever
		g.sights.put(user, sight, began)
	}
	return sight, nil
}

// askSight asks Authorize. With search, it also asks about each topic for a user without a rule.
func (g *Gate) askSight(ctx context.Context, user string, meta *metastore.Store, search bool) (Sight, error) {
	var q inquiry.Inquiry
	sees, err := g.ask(inquiry.With(ctx, &q), describeCluster(user))
	switch {
	case ctx.Err() != nil:
		return SeesNothing, ctx.Err()
	case q.Locked.Load():
		return SeesNothing, nil
	case err == nil && (sees || !q.Consulted.Load()):
		return SeesAll, nil
	case q.Mirrors.Load():
		return SeesOwn, err
	case q.Listed.Load(): // the answer cannot matter
		return SeesAll, nil
	case err == nil && search:
		sees, err = g.seesAnyTopic(ctx, user, meta)
	}

	// A faulty function must reveal nothing. Where nothing is hidden, it need not cut clients off from the metadata.
	if sees || (err != nil && ctx.Err() == nil && !g.sights.narrowed.Load()) {
		return SeesAll, nil
	}
	return SeesNothing, err
}

// seesAnyTopic allows for a function that grants more than the rules that it consults.
func (g *Gate) seesAnyTopic(ctx context.Context, user string, meta *metastore.Store) (bool, error) {
	return g.run(ctx, user, func(ctx context.Context) bool {
		return slices.ContainsFunc(meta.Topics(), func(t metastore.Topic) bool {
			return ctx.Err() == nil && !t.IsSystem() && g.sees(ctx, user, meta, &t)
		})
	})
}

// Visible returns those of some topics that a user with SeesOwn gets. An error has the outcome Retry.
func (g *Gate) Visible(ctx context.Context, user string, meta *metastore.Store, topics []*metastore.Topic) ([]*metastore.Topic, error) {
	var visible []*metastore.Topic
	for len(topics) > 0 {
		// An abandoned run keeps writing to these.
		var found []*metastore.Topic
		rest := topics

		_, err := g.run(ctx, user, func(ctx context.Context) bool {
			for began := time.Now(); len(rest) > 0 && time.Since(began) < runLength; rest = rest[1:] {
				if g.sees(ctx, user, meta, rest[0]) {
					found = append(found, rest[0])
				}
			}
			return true
		})
		if err != nil {
			return nil, undecided(err)
		}

		visible = append(visible, found...)
		topics = rest
	}
	return visible, nil
}

// sees calls Authorize on the caller's goroutine.
func (g *Gate) sees(ctx context.Context, user string, meta *metastore.Store, t *metastore.Topic) bool {
	name := t.Name
	if owner, hidden := reserved.OwnerOf(name); hidden {
		whole, _ := meta.TopicByIncarnation(owner) // without one, the part belongs to the cluster
		name = whole.Name
	} else if t.IsSystem() {
		return name == reserved.Coordinators // every consumer and transactor needs it
	}

	describe := Of(auth.Describe, name)
	describe.User = user
	describe.Via = auth.Client

	push := describe
	push.Operation = auth.Write
	push.MirrorOnly = true
	return g.authorize(ctx, describe) || (push.Topic != "" && g.authorize(ctx, push))
}

// Overview allows a request whose response has the names or sizes of what belongs to others. n.Meta must be set.
func (n *Needs) Overview() {
	n.classified = true
	n.sight = SeesAll
}

// AnyRule denies a request to a user without any rule, even if it needs no access. It does not classify the request.
func (n *Needs) AnyRule() { n.sight = max(n.sight, SeesOwn) }

func (g *Gate) admitSight(ctx context.Context, n *Needs) error {
	switch sight, err := g.Sight(ctx, n.user, n.Meta); {
	case err != nil, sight >= n.sight:
		return err
	case sight == SeesNothing:
		return g.DenyWithoutRule(n.user)
	}
	return g.Deny(describeCluster(n.user), "a user with the operation mirror sees only its own topics")
}

// DenyWithoutRule is Deny for a user with SeesNothing.
func (g *Gate) DenyWithoutRule(user string) error {
	return g.Deny(auth.Access{User: user, Via: auth.Client},
		"the cluster's access rules have no line for this user, or lock it out; "+
			"to admit it, give it a rule such as `USER * describe`, and remove any rule that gives it none")
}

func describeCluster(user string) auth.Access {
	return auth.Access{User: user, Operation: auth.Describe, Via: auth.Client}
}

func undecided(cause error) error {
	return raftlog.Retry(fmt.Errorf("stele: cannot tell which topics the user may see: %w", cause))
}
