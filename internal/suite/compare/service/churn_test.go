//go:build integration

package service

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele"
)

const (
	// tenantPause is the time between two new tenants. Each of the calm phases then has seven.
	tenantPause = time.Second
	// tenantLife is how long a tenant's topic exists after its first record.
	tenantLife = 3 * time.Second
	// tenantPatience is the deadline of each call. DeleteTopic may wait a third of it for the archive.
	tenantPatience = 15 * time.Second
)

// churn creates and deletes topics until ctx ends, as a service with a topic for each tenant does.
func (c *cluster) churn(ctx context.Context) {
	for tenant := 0; ; tenant++ {
		select {
		case <-ctx.Done():
			return
		case <-time.After(tenantPause):
		}

		c.running.Go(func() { c.hostTenant(tenant) })
	}
}

// hostTenant takes one topic through its life. Its calls are not repeated, so a failure can leave the topic behind.
func (c *cluster) hostTenant(tenant int) {
	topic := fmt.Sprint("trial-", tenant)

	call := func(feature string, serve func(context.Context, *process) error) (err error) {
		c.ledger.call(feature, func(int) error {
			ctx, cancel := context.WithTimeout(c.ctx, tenantPatience)
			defer cancel()

			err = c.balance(tenant, func(p *process) error { return serve(ctx, p) })
			return err
		})
		return err
	}

	err := call("create-topic", func(ctx context.Context, p *process) error {
		_, err := p.node.CreateTopic(ctx, topic, stele.TopicConfig{})
		return err
	})
	if err != nil {
		return
	}

	// The ledger has the results of the remaining calls.
	_ = call("produce-first", func(ctx context.Context, p *process) error {
		_, err := p.producer.Produce(ctx, topic, stele.Record{Value: valueOf(tenant, 8)})
		return err
	})

	select {
	case <-c.ctx.Done():
		return
	case <-time.After(tenantLife):
	}

	_ = call("delete-topic", func(ctx context.Context, p *process) error { return p.node.DeleteTopic(ctx, topic) })
}
