# Builds the stand-ins into OUT. WHEELS is the folder `nvidia` of NVIDIA's wheels.
ifeq ($(and $(OUT),$(WHEELS)),)
$(error set OUT and WHEELS, as tests/support/emulator.py does)
endif

COMMON = -Wall -Wextra -Werror -fPIC -isystem $(WHEELS)/cuda_runtime/include
LANGUAGE = -std=c++20 -I. -Wno-missing-field-initializers -fvisibility=hidden
SPEED = -O2 -ftree-vectorize -fvect-cost-model=dynamic -march=native
# Each operation must be rounded by itself, in the mode that is set.
FLOATS = -ffp-contract=off -frounding-math -fno-math-errno -fno-trapping-math
# A library must keep its state when cudarc, which first only looks for the library, unloads it.
LIBRARY = -shared -Wl,-z,nodelete,-z,defs,-Bsymbolic

SOURCES = $(wildcard *.cpp */*.cpp)
OBJECTS = $(SOURCES:%.cpp=$(OUT)/objects/%.o)
CONFIGURATION = $(OUT)/configuration
NVRTC = $(WHEELS)/cuda_nvrtc

.PHONY: all always
.DELETE_ON_ERROR:

all: $(OUT)/libcuda.so $(OUT)/libnvidia-ml.so.1 $(OUT)/toolkit/lib/libnvrtc.so.12

# OUT may come from another machine. This file changes with the compiler, the CPU and the wheels.
$(CONFIGURATION): always
	mkdir -p $(@D)
	$(CXX) --version > $@.new
	$(CXX) -march=native -dM -E -x c++ /dev/null | LC_ALL=C sort >> $@.new
	echo $(CURDIR) $(WHEELS)_*.dist-info >> $@.new
	if cmp -s $@.new $@; then rm $@.new; else mv $@.new $@; fi

$(OUT)/objects/%.o: %.cpp Makefile $(CONFIGURATION)
	mkdir -p $(@D)
	$(CXX) $(LANGUAGE) $(SPEED) $(FLOATS) $(COMMON) -MMD -MP -c $< -o $@

$(OUT)/libcuda.so: $(OBJECTS)
	$(CXX) $(LIBRARY) $^ -o $@

$(OUT)/libnvidia-ml.so.1: ../nvml.c ../gpus.h Makefile $(CONFIGURATION)
	$(CC) -std=gnu2x -O1 $(COMMON) $(LIBRARY) $< -o $@

# A toolkit for CUDA_PATH. The loader takes the calls that the wrapper lacks from NVIDIA's library.
$(OUT)/toolkit/lib/libnvrtc.so.12: nvrtc.c Makefile $(CONFIGURATION)
	rm -rf $(OUT)/toolkit
	mkdir -p $(@D)
	cp -rsf $(foreach part,runtime nvcc cccl,$(WHEELS)/cuda_$(part)/include) $(OUT)/toolkit
	ln -s $(NVRTC)/lib/libnvrtc-builtins.so.* $(@D)
	$(CC) -O1 $(COMMON) -isystem $(NVRTC)/include -shared $< -o $@ \
	  -Wl,--no-as-needed,--disable-new-dtags,-rpath,$(NVRTC)/lib $(NVRTC)/lib/libnvrtc.so.12

-include $(OBJECTS:.o=.d)
