package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/mirror"
)

// A device's certificate names its user. The centre needs no list of them, and no change when one is added.
const rules = `
	shop-*  readings  mirror  # only under its own name
	shop-*  settings  view
`

// secure makes the centre admit only devices that have a certificate, and only to what the rules allow.
func secure(cfg *stele.Config) error {
	parsed, err := auth.ParseRules(rules)
	if err != nil {
		return err
	}
	cfg.Authorize = parsed.Authorize

	cfg.TLS = credential("members/node-1") // the name of a single node
	cfg.TLS.ClientCAFile = filepath.Join(*certs, "members/node-1/clients.crt")
	return nil
}

// credential returns the files that `stele cert` has written to a folder.
func credential(folder string) *stele.TLS {
	return &stele.TLS{
		CertFile: filepath.Join(*certs, folder, "tls.crt"),
		KeyFile:  filepath.Join(*certs, folder, "tls.key"),
		CAFile:   filepath.Join(*certs, folder, "ca.crt"),
	}
}

// monitor prints the devices that have stopped or fallen silent. One that is merely idle reports every ten minutes.
func monitor(ctx context.Context, node *stele.Node) {
	for tick := time.Tick(*check); ctx.Err() == nil; <-tick {
		sources, err := mirror.Sources(ctx, node, "readings")
		if err != nil {
			fmt.Println("cannot check the devices:", err)
		}

		for _, s := range sources {
			if s.Stopped != "" {
				fmt.Printf("%s has stopped, with %d readings waiting: %s\n", s.Name, s.Lag, s.Detail)
			} else if time.Since(s.LastContact) > 2*time.Hour {
				fmt.Printf("%s has been silent since %s\n", s.Name, s.LastContact.Format(time.DateTime))
			}
		}
	}
}
