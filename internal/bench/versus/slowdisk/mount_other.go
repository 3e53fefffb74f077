//go:build !linux

package slowdisk

import (
	"errors"
	"os/exec"
)

var errNotLinux = errors.New("a limited disk needs Linux")

// Run returns an error.
func Run(*exec.Cmd, string, float64) error { return errNotLinux }

// Mount returns an error.
func Mount(string) (string, error) { return "", errNotLinux }
