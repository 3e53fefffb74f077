package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stelelog/stele"
)

// rebuild measures puts into a filled store, then the disk space of the first node, and then the time that
// this node takes to rebuild its database from its copy of the store's topic.
func (r *run) rebuild(ctx context.Context) error {
	s, err := as[*steleSubject](r.subject)
	if err != nil {
		return err
	}
	if err := r.overwriteFilled(ctx, false); err != nil {
		return err
	}

	if err := s.nodes[0].Close(ctx); err != nil {
		return fmt.Errorf("close: %w", err)
	}

	config := s.configs[0]
	database := filepath.Join(config.Dir, "state")
	if r.Extra["disk_mib"], err = allocatedMiB(config.Dir); err != nil {
		return err
	}
	if r.Extra["database_mib"], err = allocatedMiB(database); err != nil {
		return err
	}
	if err := os.RemoveAll(database); err != nil {
		return err
	}

	registry := prometheus.NewRegistry()
	config.Metrics = registry
	start := time.Now()
	node, err := stele.Open(ctx, config)
	if err != nil {
		return fmt.Errorf("reopen: %w", err)
	}
	s.nodes[0] = node

	var state map[string]float64
	err = poll(ctx, 100*time.Millisecond, func() bool {
		state = storeGauges(registry)
		return state["stele_state_serving"] == 1 && state["stele_state_lag"] == 0
	})
	r.Extra["rebuild_s"] = time.Since(start).Seconds()
	if keys := int(state["stele_state_items"]); err == nil && keys != r.Keys {
		return fmt.Errorf("the rebuilt store counts %d of %d keys", keys, r.Keys)
	}
	return err
}

// storeGauges returns a node's gauges for the store, by name.
func storeGauges(registry *prometheus.Registry) map[string]float64 {
	gauges := map[string]float64{}
	families, _ := registry.Gather() // the caller waits for those that it needs
	for _, family := range families {
		for _, m := range family.GetMetric() {
			for _, label := range m.GetLabel() {
				if label.GetValue() == "_stele.kv.versus" {
					gauges[family.GetName()] = m.GetGauge().GetValue()
				}
			}
		}
	}
	return gauges
}
