//go:build !linux

package main

import (
	"errors"
	"os"
	"syscall"
)

const openDirect = 0

func processCPU() float64               { return 0 }
func deviceWrites(string) float64       { return 0 }
func inMemory(string) bool              { return false }
func evict(string) error                { return errors.ErrUnsupported }
func syncData(f *os.File) error         { return f.Sync() }
func syncFileSystem(*os.File) error     { return errors.ErrUnsupported }
func preallocate(*os.File, int64) error { return errors.ErrUnsupported }
func lockFile(*os.File) error           { return errors.ErrUnsupported }

func unprivilegedDir(string) (*syscall.SysProcAttr, error) { return nil, errors.ErrUnsupported }

func allocatedBytes(path string) (int64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
