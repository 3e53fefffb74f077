package backup

import "context"

// startHeader gives the backup its ID and the cluster's time.
func (b *writer) startHeader(ctx context.Context) error {
	now, past, err := b.Time.Past(ctx)
	b.header = newHeader(now)
	b.clocks = past
	return wrap(err, "read the cluster's time")
}

func (c *cutter) writeClocks(context.Context) error {
	if c.clocks != nil {
		c.frames.add(frameClocks, c.clocks)
	}
	return nil
}

func (r *restore) restoreClocks(ctx context.Context) error { return r.inheritClocks(ctx, &r.chain) }

// inheritClocks continues the time of c's current backup, so that ages and deadlines do not depend on
// how the clocks of either cluster were set. It may be repeated.
func (r *restore) inheritClocks(ctx context.Context, c *chain) error {
	var past []byte
	for d := range c.state.decoders(frameClocks) {
		past = d.Rest()
	}

	var lag int64
	err := r.bounded(ctx, func(ctx context.Context) (err error) {
		lag, err = r.Time.Inherit(ctx, c.header.time, past)
		return err
	})
	if err != nil {
		return wrap(err, "continue the backup's time")
	}

	var steps []task
	for _, t := range r.staged {
		steps = append(steps, func(ctx context.Context) error {
			return wrap(r.Time.SetLag(ctx, t.Name, t.header.config, t.header.lag+lag), "restore the deadlines of %q", t.Name)
		})
	}
	return r.runAll(ctx, steps)
}
