package server

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

type childRef struct {
	Topic string `param:"topic" help:"<name> of the parent topic"`
	Child string `param:"child" help:"<name> of the child topic"`
}

func attachmentOps() []declaration {
	return []declaration{
		unary("attach", "PUT /topics/{topic}/attachments/{child}", Change, (*Server).attach,
			"copy new records to a child topic, optionally after a delay\nBoth topics must exist and have the same number of partitions.\n"+
				"If they are attached already, it can lengthen the delay, but not shorten it.").
			command("attach", nil).
			op().needs(auth.Read, onTopics(auth.Write, "child"), onTopics(auth.Alter, "child")),
		unary("setDelay", "PUT /topics/{topic}/attachments/{child}/delay", Change, (*Server).setDelay,
			"change the delay of a child topic\nThe new delay also applies to the records that are waiting.").
			effect((*Server).setDelayEffect).command("delay", nil).op().confirm("child").needs(auth.Describe, onTopics(auth.Alter, "child")),
		unary("detach", "DELETE /topics/{topic}/attachments/{child}", Change, (*Server).detach,
			"stop copying to a child topic\nRecords that have not been copied yet never reach the child.").
			effect((*Server).detachEffect).command("detach", nil).op().confirm("child").needs(auth.Describe, onTopics(auth.Alter, "child")),
		unary("listAttachments", "GET /topics/{topic}/attachments", Describe, (*Server).listAttachments,
			"list a topic's parent or children, with their lag").
			command("attachments", func(w io.Writer, _ topicRef, all []api.Attachment) {
				table(w, "PARENT CHILD DELAY LAG LOST", all, func(a api.Attachment) []any { return []any{a.Parent, a.Child, a.Delay, a.Lag, a.Lost} })
			}),
	}
}

type attachIn struct {
	childRef
	Delay time.Duration `param:"delay" help:"<duration> that each record waits before it is copied"`
}

func (s *Server) attach(ctx context.Context, in attachIn) (api.OrderAnswer, error) {
	// Node.Attach would keep the longer delay and only log that, where no operator looks. It reports any other error.
	if a, err := s.attachment(ctx, in.childRef); err == nil && a.Delay-in.Delay >= time.Millisecond {
		return api.OrderAnswer{}, fmt.Errorf("%w: %q is already attached with a delay of %v; to shorten it, use the command delay",
			stele.ErrAttachConflict, in.Child, a.Delay)
	}
	return done(s.node.Attach(ctx, in.Topic, in.Child, stele.AttachConfig{Delay: in.Delay}), "attached %s", in.Child)
}

// attachment returns the attachment between two topics, or stele.ErrNotAttached.
func (s *Server) attachment(ctx context.Context, in childRef) (stele.Attachment, error) {
	all, err := s.node.ListAttachments(ctx, in.Child)
	if err != nil {
		return stele.Attachment{}, err
	}
	for _, a := range all {
		if a.Parent == in.Topic && a.Child == in.Child {
			return a, nil
		}
	}
	return stele.Attachment{}, refused(stele.ErrNotAttached)
}

type setDelayIn struct {
	childRef
	Delay time.Duration `param:"delay,required" help:"<duration> that each record waits before it is copied"`
}

func (s *Server) setDelay(ctx context.Context, in setDelayIn) (api.OrderAnswer, error) {
	return done(s.node.SetDelay(ctx, in.Topic, in.Child, in.Delay), "set the delay of %s to %v", in.Child, in.Delay)
}

func (s *Server) setDelayEffect(ctx context.Context, in setDelayIn) (e api.Effect, _ error) {
	a, err := s.attachment(ctx, in.childRef)
	if err != nil {
		return e, err
	}

	e.Summary = fmt.Sprintf("gives the child %s a delay of %v", a.Child, in.Delay)
	e.Harmless = in.Delay >= a.Delay
	e.Was("delay", a.Delay.String())
	e.UndoWith("delay", "-topic", a.Parent, "-child", a.Child, "-delay", a.Delay.String())
	if !e.Harmless {
		e.Count("waiting records copied earlier", int64(a.Lag))
		e.Note("the undo does not take copies back; a program that attaches with the old delay lengthens it again at its next start")
	}

	if a.Delay == 0 && in.Delay > 0 {
		e.Harmless = false
		e.Note("a child with a delay refuses the records that programs write to it directly")
	}
	return e, nil
}

func (s *Server) detach(ctx context.Context, in childRef) (api.OrderAnswer, error) {
	return done(s.node.Detach(ctx, in.Topic, in.Child), "detached %s", in.Child)
}

func (s *Server) detachEffect(ctx context.Context, in childRef) (e api.Effect, _ error) {
	a, err := s.attachment(ctx, in)
	if err != nil {
		return e, err
	}

	e.Summary = fmt.Sprintf("stops copying %s to %s", a.Parent, a.Child)
	e.Count("waiting records skipped", int64(a.Lag))
	e.Note("attaching it again copies only the records that follow")
	e.Was("delay", a.Delay.String())
	e.UndoWith("attach", "-topic", a.Parent, "-child", a.Child, "-delay", a.Delay.String())
	return e, nil
}

func (s *Server) listAttachments(ctx context.Context, in topicRef) ([]api.Attachment, error) {
	list, err := s.node.ListAttachments(ctx, in.Topic)
	all := make([]api.Attachment, len(list))
	for i, a := range list {
		all[i] = api.Attachment{
			Parent: a.Parent,
			Child:  a.Child,
			Delay:  a.Delay.String(),
			Lag:    a.Lag,
			Lost:   a.Lost,
		}
	}
	return all, err
}
